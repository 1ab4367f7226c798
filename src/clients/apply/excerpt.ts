// Limits the objects of a cluster to those that concern some projects and volumes, for the configuration in a
// backup target that a project uses (docs/internals/backups.md). The choice follows from the references
// that each kind declares, and an object that has none to a chosen volume is left out.
import type { Excerpt } from '../../common/excerpt.ts'
import type { Table } from './fields.ts'
import { type Inventory, nameOf } from './file.ts'
import type { Kind } from './kind.ts'

/** The sections whose objects serve all projects. One is included only if a chosen object needs it. */
const sharedSections = ['policy', 'host', 'remote', 'portal']

/** Returns the part of `inventory` that `excerpt` permits, and from which those volumes can be rebuilt. */
export function excerptOf(inventory: Inventory, excerpt: Excerpt): Inventory {
  const chosen: Inventory = new Map()
  const keys = new Set<string>()
  // Each kind comes after those that it refers to.
  for (const [kind, entries] of inventory) {
    const own = entries
      .map(entry => narrowed(kind, entry, excerpt))
      .filter(entry => isChosen(kind, entry, excerpt, keys))
    chosen.set(kind, own)
    for (const entry of own) keys.add(keyOf(kind.section, nameOf(kind, entry)))
  }
  const needed = new Set(
    [...chosen].flatMap(([kind, entries]) => entries.flatMap(entry => needsOf(kind, entry))),
  )
  for (const [kind, entries] of inventory) {
    if (!sharedSections.includes(kind.section)) continue
    const isWanted = (entry: Table) => {
      const key = keyOf(kind.section, nameOf(kind, entry))
      return keys.has(key) || needed.has(key)
    }
    chosen.set(kind, entries.filter(isWanted))
  }
  return chosen
}

/** `keys` has the objects that have been chosen so far. */
function isChosen(kind: Kind, entry: Table, excerpt: Excerpt, keys: ReadonlySet<string>): boolean {
  const name = nameOf(kind, entry)
  const owners = referencesOf(kind, entry).filter(([section]) => !sharedSections.includes(section))
  const hasOwners = owners.every(([section, name]) => keys.has(keyOf(section, name)))
  switch (kind.section) {
    case 'cluster':
    case 'rebalance':
      return true
    case 'backup_target':
      return excerpt.targets.includes(name)
    case 'project':
      return excerpt.projects.includes(name)
    case 'volume':
      return excerpt.volumes.includes(name)
    case 'host':
      return excerpt.prefixes.some(prefix => name.startsWith(prefix))
    case 'schedule':
      return excerpt.schedules.includes(name) && hasOwners
    default:
      return owners.length > 0 && hasOwners
  }
}

/** Returns an entry without the keys and the list items that concern the rest of the cluster. */
function narrowed({ section }: Kind, entry: Table, { volumes, targets }: Excerpt): Table {
  const within = (list: unknown, names: string[]) =>
    (list as string[]).filter(name => names.includes(name))
  if (section === 'cluster') return { ...entry, networks: undefined, fallback_networks: undefined }
  if (section === 'project') return { ...entry, targets: within(entry.targets, targets) }
  if (section === 'schedule' && entry.volumes)
    return { ...entry, volumes: within(entry.volumes, volumes) }
  return entry
}

/** Returns the keys of the objects without which `entry` cannot be created. */
function needsOf(kind: Kind, entry: Table): string[] {
  const keys = referencesOf(kind, entry).map(([section, name]) => keyOf(section, name))
  // A file may omit the default policy and the portals, so no kind declares these references.
  if (kind.section === 'volume') keys.push(keyOf('policy', `${entry.policy}`))
  if (kind.section === 'iscsi_export')
    keys.push(...(entry.peers as string[]).map(peer => keyOf('portal', peer)))
  return keys
}

function referencesOf(kind: Kind, entry: Table): [section: string, name: string][] {
  const all = kind.references?.(entry) ?? []
  return all.filter((one): one is [string, string] => one[1] !== undefined)
}

function keyOf(section: string, name: string): string {
  return `${section} ${name}`
}
