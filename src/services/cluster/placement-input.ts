// Converts the cluster state into the input of `src/placement`: the disks, the policies and the
// current PG tables. The planner, the placement service and the reconciler all use these
// conversions.

import { driveLabelOf } from '../../common/drive-labels.ts'
import { isLogLabel } from '../../common/log-labels.ts'
import {
  type ClusterState,
  type DiskRecord,
  dataShards,
  erasureCodeOf,
  type PolicyRecord,
  width,
} from '../../data/state.ts'
import {
  maxMembersIn,
  PlacementError,
  type Plan,
  type PlanInput,
  type Policy,
  type PolicyMigration,
  planningBase,
  planOffLoop,
  type Topology,
  type TopologyDisk,
} from '../../placement/index.ts'
import { classRuleOf } from '../../state/documents/policy-classes.ts'
import { disputedPgs } from './disputed-pgs.ts'

/** Version of the placement algorithm. It is committed with every PG table. */
export const algorithmVersion = 3

/** The neutral fill factor. The cluster state stores fill factors in units of 1/1024. */
export const fillFactorOne = 1024

/**
 * Builds the placement topology. `usedBytes` and `writeUs` (write latency in microseconds) are
 * keyed by disk ID; they do not affect a plan.
 */
export function topologyOf(
  state: ClusterState,
  usedBytes: ReadonlyMap<number, number> = new Map(),
  writeUs: ReadonlyMap<number, number> = new Map(),
): Topology {
  const peers = new Map(state.peers.map(peer => [peer.id, peer]))
  return {
    disks: state.disks.map((disk): TopologyDisk => {
      const peer = peers.get(disk.peer)
      const used = usedBytes.get(disk.id)
      const weight = exactWeight(disk)
      return {
        id: disk.id,
        peer: disk.peer,
        rack: peer?.domains.rack || null,
        zone: peer?.domains.zone || null,
        drive: driveLabelOf(disk),
        log: disk.labels.find(isLogLabel) ?? null,
        weight,
        // The reserved part of the disk, in the unit of the weight.
        reserve: (weight * disk.reserve_bytes) / disk.size_bytes,
        factor: disk.fill_factor / fillFactorOne,
        class: disk.class,
        labels: disk.labels,
        state: effectiveState(disk.state, peer?.state ?? 'in'),
        latency_us: writeUs.get(disk.id) ?? null,
        fill: used === undefined ? null : Math.min(1, used / disk.size_bytes),
      }
    }),
  }
}

/** Returns the worse of the disk's state and its peer's state. */
function effectiveState(disk: string, peer: string): 'in' | 'draining' | 'out' | 'down' {
  for (const worse of ['out', 'draining', 'down'] as const) {
    if (disk === worse || peer === worse) return worse
  }
  return 'in'
}

/** Converts a policy record. Placement identifies the policy by its ID. */
export function placementPolicy(state: ClusterState, policy: PolicyRecord): Policy {
  const ec = erasureCodeOf(policy)
  return {
    name: policy.id,
    ...(ec === null ? { copies: width(policy) } : { ec }),
    domain: policy.failure_domain,
    max_per: policy.max_per,
    class: classRuleOf(state, policy),
    labels: policy.labels,
    localize: policy.localize,
    pgs: policy.pg_count,
  }
}

/**
 * Builds the input that plans all policies together, since they share the disks, starting from the
 * current PG tables.
 */
export function planInput(state: ClusterState): PlanInput {
  return {
    topology: topologyOf(state),
    policies: state.policies.map(policy => placementPolicy(state, policy)),
    previous: state.policies
      .filter(policy => policy.pgs.length > 0)
      .map(policy =>
        planningBase({ name: policy.id, pgs: policy.pgs }, policy.pg_count, width(policy)),
      ),
  }
}

/**
 * Plans the target tables, in a worker thread if the cluster is large.
 * @throws PlacementError if the topology or a policy is invalid.
 */
export function planState(state: ClusterState): Promise<Plan> {
  return planOffLoop(planInput(state))
}

/** Returns the absent disks whose replicas stay listed until they are certain not to be needed. */
export function retainedDisks({ given_up, missing }: ClusterState) {
  return { givenUp: new Set(given_up), awaited: new Set(missing) }
}

/** Pairs each policy's current PG table with its target table in `plan`. */
export function tablesWithTargets(state: ClusterState, plan: Plan): PolicyMigration[] {
  const targets = new Map(plan.policies.map(({ table }) => [table.name, table]))
  return state.policies.flatMap(policy => {
    const target = targets.get(policy.id)
    if (target === undefined) return []
    const disputed = disputedPgs(state, policy)
    return [{ name: policy.id, pgs: policy.pgs, target, dataShards: dataShards(policy), disputed }]
  })
}

const gibibyte = 2 ** 30

/** Returns the default weight of a disk: its size in whole GiB, as the data process computes it. */
export function weightOfSize(bytes: number): number {
  return Math.max(1, Math.floor(bytes / gibibyte))
}

/**
 * Returns the weight that placement uses. A default weight is replaced by the exact size in GiB;
 * otherwise a disk of 10 MiB would get as much data as one of 1.9 GiB.
 */
export function exactWeight({ weight, size_bytes }: DiskRecord): number {
  return weight === weightOfSize(size_bytes) ? size_bytes / gibibyte : weight
}

/**
 * Returns a function that computes how many replicas of one PG of a policy can be placed without
 * the disks in `gone`. The result is at most the policy's width.
 */
export function maxReplicasWithout(
  state: ClusterState,
  gone: ReadonlySet<number>,
): (policy: PolicyRecord) => number {
  const disks = topologyOf(state).disks.filter(disk => !gone.has(Number(disk.id)))
  try {
    const places = maxMembersIn({ disks })
    return policy => places(placementPolicy(state, policy))
  } catch (thrown) {
    // The racks and zones are inconsistent. Nothing can be placed until the operator fixes them.
    if (thrown instanceof PlacementError) return () => 0
    throw thrown
  }
}
