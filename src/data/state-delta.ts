// Applies the deltas of `state.get` to the control process's copy of the cluster state, and indexes
// its volumes. A state is never modified: the next one shares the records that did not
// change. `ClusterPort` applies the deltas.
import type { StateChanges, StateDelta } from './protocol.ts'
import { lookUp } from './read-tracking.ts'
import {
  type ClusterState,
  isActive,
  type NameClaim,
  type PolicyRecord,
  type VolumeRecord,
} from './state.ts'

type NameIndex = Map<string, VolumeRecord>

/**
 * The active volumes by name, for a list that a delta has produced. The next delta takes the index
 * over instead of copying it, so that older lists have none.
 */
const nameIndexes = new WeakMap<readonly VolumeRecord[], NameIndex>()

/** Returns the active volume with this name, if there is one. */
export function volumeNamed({ volumes }: ClusterState, name: string): VolumeRecord | undefined {
  return lookUp(volumes, `names/${name}`, rows => {
    const index = nameIndexes.get(rows)
    return index ? index.get(name) : rows.find(one => one.name === name && isActive(one))
  })
}

/** Returns what becomes of a derived value when the records `before` are replaced by those `after`. */
type Update<T> = (value: T, before: VolumeRecord[], after: VolumeRecord[]) => T

/** The values that have been derived from a list that a delta has produced. The next delta updates them. */
const derivedValues = new WeakMap<readonly VolumeRecord[], Map<Update<unknown>, unknown>>()

/**
 * Returns a function that lists the volumes which `isMember` accepts, by ID, and scans all volumes only
 * at its first call. `isMember` must depend on nothing but the record. Define each subset once, as a constant.
 */
export function volumeSubset(
  isMember: (volume: VolumeRecord) => boolean,
): (state: ClusterState) => readonly VolumeRecord[] {
  return derive<VolumeRecord[]>([], (known, before, after) => {
    const members = after.filter(isMember)
    if (known.length === 0) return members
    const kept = new Set(members.map(idOf))
    const gone = before.filter(one => isMember(one) && !kept.has(one.id))
    return merge(known, idOf, members, gone.map(idOf))
  })
}

/**
 * Returns a function that sums the integers of `termsOf` over all volumes, by key. It updates the
 * sums incrementally. A key whose sum is zero is absent.
 */
export function volumeSums(
  termsOf: (volume: VolumeRecord) => [key: number, term: number][],
): (state: ClusterState) => ReadonlyMap<number, number> {
  return derive(new Map<number, number>(), (known, before, after) => {
    const sums = new Map(known)
    const add = (key: number, term: number) => {
      const sum = (sums.get(key) ?? 0) + term
      if (sum === 0) sums.delete(key)
      else sums.set(key, sum)
    }
    for (const [key, term] of before.flatMap(termsOf)) add(key, -term)
    for (const [key, term] of after.flatMap(termsOf)) add(key, term)
    return sums
  })
}

function derive<T>(empty: T, update: Update<T>): (state: ClusterState) => T {
  return ({ volumes }) => {
    const values = derivedValues.get(volumes) as Map<Update<T>, T> | undefined
    const value = values?.get(update) ?? update(empty, [], volumes)
    values?.set(update, value)
    return value
  }
}

/**
 * Returns the state that results from `delta`, which must be based on the tag of `base`. With
 * `keepsBase`, the result does not take over the index of `base`, because later deltas build on that.
 */
export function applyDelta(
  base: ClusterState,
  { status, changes }: StateDelta,
  { keepsBase = false } = {},
): ClusterState {
  const { index, time_ms, outline, removed_volumes: removed, event_count } = changes
  const whole = withWholeTrees(base, changes)
  const readers = whole.filter(one => one.reader !== null)
  const volumes = whole.filter(one => one.reader === null)
  const events = changes.events.length > 0 ? base.events.concat(changes.events) : base.events
  // An outline omits this field if it is not set.
  const { preferred_zone: _, ...required } = base
  return {
    ...(outline ? required : base),
    ...outline,
    ...status,
    ...mergeRows(base, changes),
    index,
    time_ms,
    policies: outline?.policies.map(policy => withPgs(policy, base, changes)) ?? base.policies,
    volumes: keepsBase
      ? merge(base.volumes, idOf, volumes, removed)
      : mergeVolumes(base.volumes, volumes, removed),
    readers: merge(base.readers, idOf, readers, removed),
    events: events.length > event_count ? events.slice(events.length - event_count) : events,
  }
}

/** Completes the changed volumes with the snapshots and layers that a short delta omits. */
function withWholeTrees(
  base: ClusterState,
  { volumes, tree_removals }: StateChanges,
): VolumeRecord[] {
  const removals = new Map(tree_removals)
  return volumes.map(volume => {
    const rows = volume.reader === null ? base.volumes : base.readers
    const [old, removed] = [rows[lowerBound(rows, idOf, volume.id)], removals.get(volume.id)]
    if (old?.id !== volume.id || !removed) return volume
    const snapshots = merge(old.tree.snapshots, idOf, volume.tree.snapshots, removed.snapshots)
    const layers = merge(old.tree.layers, idOf, volume.tree.layers, removed.layers)
    return { ...volume, tree: { ...volume.tree, snapshots, layers } }
  })
}

function mergeRows(base: ClusterState, changes: StateChanges) {
  return {
    snapshot_groups: changes.snapshot_groups,
    exports: merge(base.exports, one => one.id, changes.exports, changes.removed_exports),
    held_names: mergeNames(base.held_names, changes),
    documents: merge(
      base.documents,
      one => inByteOrder(one.key),
      changes.documents,
      changes.removed_documents.map(inByteOrder),
    ),
  }
}

/**
 * Converts a key so that it sorts as in the data process. The data process sorts keys by their
 * UTF-8 bytes, and JavaScript compares UTF-16 units.
 */
function inByteOrder(key: string): string {
  return Buffer.from(key).toString('latin1')
}

function mergeNames(
  known: ClusterState['held_names'],
  { released_names, held_names }: StateChanges,
) {
  if (released_names.length === 0) return known
  const released = Map.groupBy(released_names, one => one.owner)
  const isReleased = ({ kind, name, owner }: NameClaim) =>
    released.get(owner)?.some(one => one.kind === kind && one.name === name)
  return known.filter(one => !isReleased(one.claim)).concat(held_names)
}

function withPgs(policy: PolicyRecord, base: ClusterState, changes: StateChanges): PolicyRecord {
  const known = base.policies.find(one => one.id === policy.id)?.pgs ?? []
  const changed = changes.pgs.find(one => one.policy === policy.id)?.pgs ?? []
  return { ...policy, pgs: merge(known, pg => pg.index, changed, []) }
}

function mergeVolumes(known: VolumeRecord[], changed: VolumeRecord[], removed: number[]) {
  if (changed.length + removed.length === 0 && nameIndexes.has(known)) return known
  const names: NameIndex =
    nameIndexes.get(known) ?? new Map(known.filter(isActive).map(one => [one.name, one]))
  nameIndexes.delete(known)
  const replaced = [...changed.map(idOf), ...removed].flatMap(id => {
    const old = known[lowerBound(known, idOf, id)]
    return old?.id === id ? [old] : []
  })
  // The old names go first, because another volume may have taken one of them.
  for (const volume of replaced.filter(isActive)) names.delete(volume.name)
  for (const volume of changed.filter(isActive)) names.set(volume.name, volume)
  const merged = merge(known, idOf, changed, removed)
  nameIndexes.set(merged, names)
  const values = new Map(derivedValues.get(known))
  for (const [update, value] of values) values.set(update, update(value, replaced, changed))
  derivedValues.set(merged, values)
  return merged
}

function idOf(record: { id: number }): number {
  return record.id
}

/** Returns the list `known`, which is sorted by `keyOf`, with items replaced, added and removed. */
function merge<T, K>(known: T[], keyOf: (item: T) => K, changed: T[], removed: K[]): T[] {
  if (changed.length + removed.length === 0) return known
  // An insertion into the copy would copy it again.
  const isAppended =
    known.length > 0 && changed.length === 1 && keyOf(changed[0]!) > keyOf(known.at(-1)!)
  const merged = isAppended ? known.concat(changed) : known.slice()
  const put = (key: K, ...items: T[]) => {
    const at = lowerBound(merged, keyOf, key)
    const isPresent = at < merged.length && keyOf(merged[at]!) === key
    merged.splice(at, isPresent ? 1 : 0, ...items)
  }
  for (const item of changed) put(keyOf(item), item)
  for (const key of removed) put(key)
  return merged
}

/** Returns the position of the first item whose key is at least `key`. */
function lowerBound<T, K>(sorted: readonly T[], keyOf: (item: T) => K, key: K): number {
  let low = 0
  let high = sorted.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (keyOf(sorted[middle]!) < key) low = middle + 1
    else high = middle
  }
  return low
}
