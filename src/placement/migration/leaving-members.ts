// Chooses which outgoing members a PG retains while their replacements are being filled. `batch.ts`
// calls it for every row that differs from its target.
import type { Id, TopologyDisk } from '../types.ts'

type DisksById = ReadonlyMap<Id, TopologyDisk>

/**
 * Returns at most `count` of `others` to retain, in their original order. `settled` lists the
 * members that stay in any case.
 *
 * Unavailable disks are dropped first, because they may never return, and then disks that are
 * `out`. Next come disks that share a failure domain with another replica, so that the remaining
 * replicas are as far apart as possible.
 */
export function chooseRetained(
  others: readonly Id[],
  settled: readonly Id[],
  count: number,
  disks: DisksById,
  isAvailable: (disk: Id) => boolean,
): Id[] {
  const kept = others.slice()
  while (kept.length > count) {
    const penalties = kept.map(
      id => (isAvailable(id) ? 0 : UNAVAILABLE) + penaltyOf(id, [...settled, ...kept], disks),
    )
    kept.splice(penalties.lastIndexOf(Math.max(...penalties)), 1)
  }
  return kept
}

// Penalties; the member with the highest sum is dropped first.
const UNAVAILABLE = 32
const OUT = 16
const SAME_PEER = 8
const SAME_RACK = 4
const SAME_ZONE = 2
const DRAINING = 1

function penaltyOf(id: Id, replicas: readonly Id[], disks: DisksById): number {
  const own = disks.get(id)
  if (own === undefined || own.state === 'out') return OUT
  const rest = replicas.filter(other => other !== id).flatMap(other => disks.get(other) ?? [])
  const shares = (domainOf: (disk: TopologyDisk) => string) =>
    rest.some(other => domainOf(other) === domainOf(own))
  return (
    (shares(disk => `${disk.peer}`) ? SAME_PEER : 0) +
    (shares(rackOf) ? SAME_RACK : 0) +
    (shares(zoneOf) ? SAME_ZONE : 0) +
    (own.state === 'draining' ? DRAINING : 0)
  )
}

/** A peer without a rack or zone is a failure domain of its own. */
function rackOf(disk: TopologyDisk): string {
  return disk.rack ? `rack ${disk.rack}` : `peer ${disk.peer}`
}

function zoneOf(disk: TopologyDisk): string {
  return disk.zone ? `zone ${disk.zone}` : rackOf(disk)
}
