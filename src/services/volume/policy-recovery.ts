// Plans and performs `shoal policy recover`, which brings every offline PG of a policy back. A PG
// continues from a stale replica or its remaining shards, as in `shoal volume recover`. If nothing is
// left of it, it is abandoned and restarts empty (docs/internals/protocol.md, rule 40).

import type { Static } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { namesClass } from '../../common/media.ts'
import { isRecovering } from '../../common/shards.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { absentDisks, type Observations } from '../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  type LossRecord,
  type PolicyRecord,
  placementsOf,
} from '../../data/state.ts'
import { classRuleOf } from '../../state/documents/policy-classes.ts'
import { findPolicy } from '../../state/lookups.ts'
import { lostRangesOf, volumesWithLosses } from './health/lost-ranges.ts'
import { chooseMember, diskFacts, hashOf, isOffline, type Promotion } from './recovery.ts'
import { runRecovery } from './recovery-run.ts'
import type { PolicyRecoverySchema } from './schemas.ts'

/** What the recovery of a policy does, or would do. */
export type PolicyRecoveryView = Static<typeof PolicyRecoverySchema>

/**
 * Returns the plan for the named policy, and executes it if `accepted` is its hash.
 * @throws ShoalError `conflict` if the plan has changed, or if no disk is left to restart on.
 */
export async function recoverPolicy(
  cluster: ClusterPort,
  seen: Observations,
  name: string,
  accepted: string | null,
): Promise<PolicyRecoveryView> {
  const state = await cluster.state()
  const { promotions, restarts, view } = planPolicyRecovery(state, findPolicy(state, name), seen)
  if (accepted === null) return view
  if (accepted !== view.plan)
    throw new ShoalError('conflict', 'the placement groups have changed since the plan was made', {
      next: `review the new plan: shoal policy recover ${name}`,
    })
  return { ...view, refused: await runRecovery(cluster, state, promotions, restarts) }
}

function planPolicyRecovery(state: ClusterState, policy: PolicyRecord, seen: Observations) {
  const gone = absentDisks(state, seen)
  const disks = diskFacts(state, gone, seen)
  const isPresent = (disk: number) => !gone.has(disk)
  const offline = policy.pgs
    .filter(pg => isOffline(pg, policy, disks))
    .filter(pg => !isRecovering(pg, dataShards(policy), isPresent))
  const [promotions, restarts]: [Promotion[], Promotion[]] = [[], []]
  const targets = restartDisks(state, policy, id => isPresent(id) && !disks.closed.has(id))
  for (const pg of offline) {
    const change = { pg: { policy: policy.id, index: pg.index }, expected: pg.epoch }
    const disk = chooseMember(pg, disks)
    if (disk !== null) promotions.push({ ...change, disk })
    else restarts.push({ ...change, disk: targets[restarts.length % targets.length] ?? noDisk() })
  }
  const stale = lossIn(state, policy, promotions)
  const lost = lossIn(state, policy, restarts)
  const view: PolicyRecoveryView = {
    plan: hashOf(state, [...promotions, ...restarts]),
    resumed: promotions.length,
    abandoned: restarts.length,
    refused: 0,
    volumes: volumesWithLosses(state, [stale, lost]).map(volume => ({
      name: volume.name,
      stale_bytes: lostRangesOf(state, volume, [stale]).bytes,
      lost_bytes: lostRangesOf(state, volume, [lost]).bytes,
    })),
    discarded: [...new Set(offline.flatMap(pg => pg.members).filter(disk => gone.has(disk)))].sort(
      (a, b) => a - b,
    ),
  }
  return { promotions, restarts, view }
}

/**
 * Returns the disks on which PGs that have lost all replicas start again empty. It prefers the
 * disks that the policy may use, because placement moves an empty PG off any other.
 */
function restartDisks(
  state: ClusterState,
  policy: PolicyRecord,
  isServing: (disk: number) => boolean,
): number[] {
  const serving = state.disks.filter(disk => disk.state !== 'out' && isServing(disk.id))
  const eligible = serving.filter(
    disk =>
      disk.state === 'in' &&
      namesClass(classRuleOf(state, policy), disk.class) &&
      policy.labels.every(label => disk.labels.includes(label)),
  )
  return (eligible.length > 0 ? eligible : serving).map(disk => disk.id)
}

function noDisk(): never {
  throw new ShoalError('conflict', 'no disk is left on which the placement groups could restart', {
    next: 'add one first: shoal disk add DEV',
  })
}

/** Returns the loss that the cluster would record for these PGs. A volume without a head has no data. */
function lossIn(state: ClusterState, policy: PolicyRecord, changes: Promotion[]): LossRecord {
  const lineages = state.volumes
    .filter(volume => volume.head.epoch > 0)
    .flatMap(volume =>
      placementsOf(volume)
        .filter(placement => placement.policy === policy.id)
        .map(({ lineage }): [number, number] => [lineage, volume.size_bytes]),
    )
  return { policy: policy.id, pgs: changes.map(change => change.pg.index), lineages }
}
