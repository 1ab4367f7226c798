// Creates the objects of a saved configuration in a new cluster (docs/internals/backups.md). Unlike `shoal
// apply`, it creates no volume, and continues after an entry that fails, such as one without its secret. It
// changes no existing object, except that it adds the volumes that have come back to the list of their
// schedule.
import type { ApiClient } from '../../api/client.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { type Labels, matchesLabels } from '../../common/labels.ts'
import { mutant } from '../../common/mutants.ts'
import type { Table } from './fields.ts'
import { type Inventory, nameOf, parseFile, titleOf } from './file.ts'
import { isSingle, type Kind, type PlacementStep } from './kind.ts'
import { tieBreaker } from './kinds/cluster.ts'
import { kinds } from './kinds/index.ts'
import { recreateProject } from './kinds/projects.ts'
import { type Change, Planner, readInventory } from './plan.ts'
import { grantsIn, withoutAccess } from './saved-access.ts'

/**
 * The outcome of recreating one object of a saved configuration. `why` explains one that was
 * `skipped`.
 */
export interface Rebuilt {
  kind: string
  name: string
  state: 'created' | 'exists' | 'planned' | 'skipped'
  why: string | null
}

/** The keys of a saved volume that decide where its data goes, and which schedules and drivers find it. */
export interface VolumeEntry {
  policy?: string
  encrypt?: boolean
  compress?: boolean
  thick?: boolean
  labels?: Labels
}

/** The keys of a saved schedule that select its volumes. */
interface Selector {
  volumes?: string[] | null
  policy?: string | null
  labels?: string[]
  project?: string | null
}

/**
 * A function that creates an object in a special way during a rebuild. `usual` creates it as `shoal
 * apply` would.
 */
export type Creator = (entry: Table, usual: () => Promise<void>) => Promise<unknown>

/**
 * The cluster settings that a rebuild does not restore, because they describe the machines of the
 * lost cluster.
 */
const localKeys = ['networks', 'fallback_networks', 'preferred_zone']
/** The secret that each of these keys supplies. A saved configuration has none of them. */
const secretOfKey: Record<string, string> = {
  token_file: 'token',
  secret_file: 'CHAP password',
  password_file: 'password',
  url: 'URL',
}
const takeOverAdvice = 'if that cluster is lost, add --take-over'
const volumeKind = kinds.find(kind => kind.section === 'volume')!
const projectKind = kinds.find(kind => kind.section === 'project')!

/**
 * Recreates the objects of a lost cluster, such as policies and exports, from its saved
 * configuration.
 */
export class Rebuild {
  /** The policies that a dry run would create, for a forecast. */
  readonly plannedPolicies: PlacementStep[] = []
  readonly #api: ApiClient
  readonly #saved: Inventory = new Map(kinds.map(kind => [kind, []]))
  readonly #unreadable: Rebuilt[] = []
  readonly #isDryRun: boolean
  readonly #takesOver: boolean
  readonly #creators: Record<string, Creator>
  /**
   * The report rows of the objects that this rebuild has created. If the operator deletes one
   * meanwhile, it stays deleted.
   */
  readonly #created = new Map<Table, Rebuilt>()
  /** The objects that exist, or would after a dry run. */
  #current: Inventory = new Map()

  /**
   * Prepares the rebuild from `document`, which is the output of `cluster dump` in JSON. `creators`
   * holds special ways to create objects, by the name of their section. Without `takesOver`, the objects
   * that would disturb the saved cluster are skipped.
   */
  constructor(
    api: ApiClient,
    document: string,
    { isDryRun, takesOver }: { isDryRun: boolean; takesOver: boolean },
    creators: Record<string, Creator> = {},
  ) {
    this.#creators = creators
    this.#api = api
    this.#isDryRun = isDryRun
    this.#takesOver = takesOver
    for (const [section, raw] of Object.entries(JSON.parse(document))) {
      if (Array.isArray(raw)) for (const entry of raw) this.#read(section, [entry])
      else this.#read(section, raw)
    }
  }

  /**
   * Parses one entry of the saved configuration. An entry that a newer release has written must not
   * prevent the restore of the volumes.
   */
  #read(section: string, raw: unknown): void {
    try {
      for (const [kind, entries] of parseFile(JSON.stringify({ [section]: raw })))
        this.#saved.get(kind)!.push(...entries)
    } catch (thrown) {
      const why = toShoalError(thrown).message
      this.#unreadable.push({ kind: section, name: '', state: 'skipped', why })
    }
  }

  /** Returns the saved volumes by name. */
  volumes(): Map<string, VolumeEntry> {
    return new Map(this.#saved.get(volumeKind)!.map(one => [one.name as string, one]))
  }

  /** Returns the saved mirrors. */
  mirrors(): { name: string; volumes: string[]; remote?: string }[] {
    return this.#saved.get(kinds.find(kind => kind.section === 'mirror')!) as never
  }

  /**
   * Returns a warning for each object that is back, or would be, without the access that it gave in the lost
   * cluster. Call it after `afterVolumes`.
   */
  accessWarnings(): string[] {
    return [...this.#saved].flatMap(([kind, entries]) =>
      entries.flatMap(saved => {
        const [name, grants] = [nameOf(kind, saved), grantsIn(saved)]
        const current = this.#current.get(kind)!.find(one => nameOf(kind, one) === name)
        if (grants.length === 0 || !current || grantsIn(current).length > 0) return []
        const next = 'enabled' in kind.fields ? 'enable it once you have checked' : 'give it again'
        return `${titleOf(kind.section, name)} gives no access, because you may have removed some since it was saved; ${next}: ${grants.join(', ')}`
      }),
    )
  }

  /** Creates what the volumes need, such as their policies and projects. */
  async beforeVolumes(): Promise<Rebuilt[]> {
    this.#current = await readInventory(this.#api)
    return [...this.#unreadable, ...(await this.#createAll(kinds.filter(precedesVolumes), []))]
  }

  /**
   * Creates the schedules, exports and shares of the volumes that are `back`. Call it again when more
   * are back. `awaited` names the volumes that have a backup, and are not back yet.
   */
  async afterVolumes(back: ReadonlySet<string>, awaited: readonly string[]): Promise<Rebuilt[]> {
    if (!this.#isDryRun) this.#current = await readInventory(this.#api)
    const volumes = this.#saved.get(volumeKind)!.filter(one => back.has(one.name as string))
    this.#current.set(volumeKind, volumes)
    // The tie-breaker belongs to the peers of the lost cluster.
    const later = kinds.filter(
      kind => kind !== volumeKind && kind !== tieBreaker && !precedesVolumes(kind),
    )
    return this.#createAll(later, awaited)
  }

  async #createAll(selected: readonly Kind[], awaited: readonly string[]): Promise<Rebuilt[]> {
    const rows: Rebuilt[] = []
    for (const kind of selected) {
      const existing = new Set(this.#current.get(kind)!.map(one => nameOf(kind, one)))
      // The settings of a cluster that has volumes may have been chosen since.
      if (isSingle(kind) && this.#current.get(volumeKind)!.length === 0) existing.clear()
      for (const entry of this.#saved.get(kind)!) {
        const row = { kind: kind.section, name: nameOf(kind, entry), why: null }
        const needed = this.#neededVolume(kind, entry, awaited)
        const harm = this.#takesOver || existing.has(row.name) ? null : harmOf(kind, entry)
        if (harm) rows.push({ ...row, state: 'skipped', why: `${harm}; ${takeOverAdvice}` })
        else if (kind.section === 'schedule' && entry.volumes && entry.group !== true)
          rows.push({ ...row, ...(await this.#scheduleListed(kind, entry)) })
        else if (this.#created.has(entry)) rows.push(this.#created.get(entry)!)
        else if (existing.has(row.name)) rows.push({ ...row, state: 'exists' })
        else if (kind.section === 'backup_target')
          rows.push({
            ...row,
            state: 'skipped',
            why: 'add it by hand, with any credentials and key',
          })
        else if (needed)
          rows.push({ ...row, state: 'skipped', why: `volume ${needed} is not back` })
        else rows.push({ ...row, ...(await this.#create(kind, entry)) })
        if (rows.at(-1)!.state === 'created') this.#created.set(entry, rows.at(-1)!)
      }
    }
    return rows
  }

  /**
   * Creates or extends a schedule that lists its volumes and captures each alone, so that it has those that
   * are back. One volume that is missing must not leave the others unprotected.
   */
  async #scheduleListed(kind: Kind, saved: Table): Promise<Pick<Rebuilt, 'state' | 'why'>> {
    const listed = saved.volumes as string[]
    const back = new Set(this.#current.get(volumeKind)!.map(one => one.name))
    const missing = listed.find(name => !back.has(name))
    const why = missing === undefined ? null : `volume ${missing} is not back`
    const existing = this.#current.get(kind)!.find(one => one.name === saved.name)
    const state = this.#created.has(saved) ? 'created' : 'exists'
    if (!existing) {
      // The operator has deleted it meanwhile.
      if (this.#created.has(saved)) return { state, why: null }
      const volumes = listed.filter(name => back.has(name))
      if (volumes.length === 0 && why) return { state: 'skipped', why }
      const outcome = await this.#create(kind, { ...saved, volumes })
      return { state: outcome.state, why: outcome.why ?? why }
    }
    const included = existing.volumes as string[] | undefined
    // The operator has created another schedule of this name.
    if (!included || existing.target !== (saved.target ?? null)) return { state, why: null }
    const added = listed.filter(name => back.has(name) && !included.includes(name))
    if (added.length === 0) return { state, why }
    const volumes = [...included, ...added].sort()
    const outcome = await this.#create(kind, { name: saved.name, volumes })
    return { state: outcome.state === 'created' ? state : outcome.state, why: outcome.why ?? why }
  }

  /**
   * Returns one of the `awaited` volumes for which an object has to wait. A verification would compete
   * with any restore, and the schedule of a group would capture only some of its members.
   */
  #neededVolume(kind: Kind, entry: Table, awaited: readonly string[]): string | undefined {
    if (kind.section === 'backup_verification') return awaited[0]
    if (entry.group !== true) return undefined
    const volumes = this.volumes()
    const projects = this.#saved.get(projectKind)! as { name: string; prefix: string }[]
    const projectOf = (name: string) =>
      projects.find(one => name.startsWith(one.prefix))?.name ?? null
    return awaited.find(name => maySelect(entry, name, volumes.get(name), projectOf(name)))
  }

  async #create(kind: Kind, saved: Table): Promise<Pick<Rebuilt, 'state' | 'why'>> {
    const isLocal = (key: string) => isSingle(kind) && localKeys.includes(key)
    const entry = Object.fromEntries(
      Object.entries(withoutAccess(kind, saved)).filter(([key]) => !isLocal(key)),
    )
    // A project's targets are planned, which checks that they exist, but they are not granted.
    const targets = kind === projectKind ? (saved.targets as string[] | undefined) : undefined
    const planned = targets ? { ...entry, targets } : entry
    const wanted = new Map(kinds.map(one => [one, one === kind ? [planned] : []]))
    const access = { api: this.#api, readFile: refuseFile }
    try {
      const changes = await new Planner({ wanted, current: this.#current }, [], access).plan()
      const usual = async () => {
        for (const change of changes) await (this.#isDryRun ? this.#check(change) : change.run())
      }
      const creator = this.#isDryRun ? undefined : this.#creators[kind.section]
      if (targets && !this.#isDryRun) await recreateProject(this.#api, entry, targets)
      else await (creator ? creator(entry, usual) : usual())
    } catch (thrown) {
      return { state: 'skipped', why: explainSkip(toShoalError(thrown)) }
    }
    if (!isSingle(kind)) this.#current.get(kind)!.push(entry)
    return { state: this.#isDryRun ? 'planned' : 'created', why: null }
  }

  /** Fails where the change would. */
  async #check({ check, placement }: Change): Promise<void> {
    await check?.()
    if (placement?.type === 'policy_create') this.plannedPolicies.push(placement)
  }
}

/**
 * Returns whether the saved `volume` called `name`, which belongs to `project`, matches the list, project,
 * policy and labels of a group's schedule.
 */
function maySelect(
  schedule: Selector,
  name: string,
  volume: VolumeEntry | undefined,
  project: string | null,
): boolean {
  if (schedule.volumes?.includes(name) === false) return false
  // Only by a list does a group reach into a project that it does not name (docs/internals/access.md).
  if (!schedule.volumes && (schedule.project ?? null) !== project) return false
  // The volume is newer than the configuration, so its policy and labels are unknown.
  if (!volume) return true
  const hasPolicy = !schedule.policy || schedule.policy === volume.policy
  return hasPolicy && matchesLabels(volume.labels ?? {}, schedule.labels ?? [])
}

/** Returns what an object would do to the cluster that has saved it, if that still runs, or null. */
function harmOf({ section }: Kind, entry: Table): string | null {
  if (mutant('RehearsalTakesOver')) return null
  const usesTarget = ['backup_schedule', 'backup_verification', 'schedule'].includes(section)
  if (usesTarget && entry.target) return 'it would write into a target of the old cluster'
  if (section === 'mirror') return 'it would replace the old cluster as the primary'
  // A service starts programs that act in the name of the old cluster, also without an address.
  if (section === 'service') return 'it would run beside that of the old cluster'
  return section === 'share' ? 'it would take an address of the old cluster' : null
}

/** Returns why an entry was not created. The operator has written no file, so no key is named. */
function explainSkip({ message, why, data }: ShoalError): string {
  const secret = secretOfKey[`${data?.missing_key}`]
  if (secret) return `its ${secret} is secret and was not saved, so add it again by hand`
  return why ? `${message}: ${why}` : message
}

/**
 * Returns whether objects of `kind` are created before the volumes are restored.
 */
function precedesVolumes(kind: Kind): boolean {
  return kinds.indexOf(kind) < kinds.indexOf(volumeKind) && kind.section !== 'backup_verification'
}

/**
 * Refuses to read a file for a saved configuration. A dump names no file, and a forged one must not
 * send a file of this machine anywhere.
 */
function refuseFile(path: string): never {
  throw new ShoalError('refused', `a saved configuration must not name the file ${path}`)
}
