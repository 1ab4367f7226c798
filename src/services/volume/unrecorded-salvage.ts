// Keeps a cluster of the previous level from a salvage that would return wrong data. Without a parity shard,
// a lost block looks like one that was never written, and only the newest level records a lost range for
// such blocks (docs/internals/protocol.md, rule 50).
import { ShoalError } from '../../common/errors.ts'
import { hasShards, memberPosition, needsFullRebuild } from '../../common/shards.ts'
import { isUpgraded, levelAdvice } from '../../data/level.ts'
import { type ClusterState, dataShards, policyById } from '../../data/state.ts'
import type { Promotion } from './recovery.ts'

/**
 * Returns whether the promotion would leave rows without a parity shard, in a cluster that cannot record
 * that. `gone` holds the IDs of the disks that are given up.
 */
export function isUnrecordedSalvage(
  state: ClusterState,
  promotion: Promotion,
  gone: ReadonlySet<number>,
): boolean {
  const policy = policyById(state, promotion.pg.policy)
  const pg = policy.pgs[promotion.pg.index]!
  if (isUpgraded(state) || !hasShards(pg) || !('erasure' in policy.redundancy)) return false
  const usable = pg.in_sync.filter(disk => !gone.has(disk) && !needsFullRebuild(pg, disk))
  const kept = usable.length > 0 ? usable : [promotion.disk]
  const data = dataShards(policy)
  const width = data + policy.redundancy.erasure.parity
  // The shards rotate with the extent, and the last ones of a row are its parity.
  const hasParity = (extent: number) =>
    kept.some(disk => (memberPosition(pg, disk) + extent) % width >= data)
  return !Array.from({ length: width }, (_, extent) => extent).every(hasParity)
}

/** @throws ShoalError `unsupported` if any of the promotions `isUnrecordedSalvage`. */
export function refuseUnrecordedSalvage(
  state: ClusterState,
  promotions: readonly Promotion[],
  gone: ReadonlySet<number>,
): void {
  const found = promotions.find(promotion => isUnrecordedSalvage(state, promotion, gone))
  if (!found) return
  const { name } = policyById(state, found.pg.policy)
  throw new ShoalError('unsupported', `this recovery needs cluster level ${state.level_newest}`, {
    why: 'until the upgrade is finished, lost blocks could read as zeros or as old data',
    next: `${levelAdvice}; if a lost peer prevents that, copy what is left (shoal rescue --help), and give the affected groups up: shoal policy recover ${name}`,
  })
}
