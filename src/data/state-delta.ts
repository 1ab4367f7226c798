// Applies the deltas of `state.get` to the control process's copy of the cluster state, and indexes
// its volumes by name. A state is never modified: the next one shares the records that did not
// change. `ClusterPort` applies the deltas.
import type { StateChanges, StateDelta } from './protocol.ts'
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
  const index = nameIndexes.get(volumes)
  return index ? index.get(name) : volumes.find(one => isActive(one) && one.name === name)
}

/** Returns the state that results from `delta`, which must be based on the tag of `base`. */
export function applyDelta(base: ClusterState, { status, changes }: StateDelta): ClusterState {
  const { index, time_ms, outline, removed_volumes: removed, event_count } = changes
  const readers = changes.volumes.filter(one => one.reader !== null)
  const volumes = changes.volumes.filter(one => one.reader === null)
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
    volumes: mergeVolumes(base.volumes, volumes, removed),
    readers: merge(base.readers, idOf, readers, removed),
    events: events.length > event_count ? events.slice(events.length - event_count) : events,
  }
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

/** The data process sorts keys by their UTF-8 bytes, and JavaScript compares UTF-16 units. */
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
  const names: NameIndex =
    nameIndexes.get(known) ?? new Map(known.filter(isActive).map(one => [one.name, one]))
  nameIndexes.delete(known)
  // The old names go first, because another volume may have taken one of them.
  for (const id of [...changed.map(idOf), ...removed]) {
    const old = known[lowerBound(known, idOf, id)]
    if (old?.id === id && isActive(old)) names.delete(old.name)
  }
  for (const volume of changed.filter(isActive)) names.set(volume.name, volume)
  const merged = merge(known, idOf, changed, removed)
  nameIndexes.set(merged, names)
  return merged
}

function idOf(volume: VolumeRecord): number {
  return volume.id
}

/** Returns the list `known`, which is sorted by `keyOf`, with items replaced, added and removed. */
function merge<T, K>(known: T[], keyOf: (item: T) => K, changed: T[], removed: K[]): T[] {
  if (changed.length + removed.length === 0) return known
  const merged = known.slice()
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
