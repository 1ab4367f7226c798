// Keeps the objects of a saved configuration from admitting clients, because it may be too old to know
// that the operator has removed one (docs/internals/access.md). The rule goes by the keys of an entry, so it
// covers every kind that lists its clients under one of them.
import type { Table } from './fields.ts'
import type { Kind } from './kind.ts'

/** The keys whose lists give access to data. */
const accessKeys = ['hosts', 'read_only_hosts', 'allow', 'allow_read_only', 'images', 'targets']

/** Returns the hosts, networks, images and backup targets to which an entry gives or permits access now. */
export function grantsIn(entry: Table): string[] {
  if (entry.enabled === false) return []
  return accessKeys.flatMap(key => (entry[key] as string[] | undefined) ?? [])
}

/** Returns an entry that gives no access. It is disabled if its kind allows that, and so keeps its lists. */
export function withoutAccess({ fields }: Kind, entry: Table): Table {
  if (grantsIn(entry).length === 0) return entry
  if ('enabled' in fields) return { ...entry, enabled: false }
  return Object.fromEntries(Object.entries(entry).filter(([key]) => !accessKeys.includes(key)))
}
