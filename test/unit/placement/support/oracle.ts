// Computes the exact minimum movement by min-cost flow, as a slow but simple reference for the
// planner.
//
//     source → PG → PG's zones → racks → peers → disks → peers → racks → zones → sink
//                  (caps of the policy)                 (share, rounded down or up)
//
// A member costs 0 on a disk that the PG already had, and 1 elsewhere. The constraints on both
// sides are laminar, so the optimum is integral.

import type { Domain, Policy, PolicyPlan, TopologyDisk } from '../../../../src/placement/index.ts'
import { GRID } from '../../../../src/placement/limits.ts'
import { capsOf, nameOf } from './fixtures.ts'
import { MinCostFlow } from './min-cost-flow.ts'

const LEVELS: readonly Domain[] = ['zone', 'rack', 'peer']
/** A reward that outweighs any movement, so that every feasible lower bound is met. */
const LOWER_BOUND_REWARD = 1_000_000

/**
 * Returns the fewest members that move from `before` to any table within one slot of the shares.
 */
export function leastMovement(
  disks: readonly TopologyDisk[],
  policy: Policy,
  planned: PolicyPlan,
  before: readonly (readonly unknown[])[],
): number {
  const flow = new MinCostFlow()
  const source = flow.node()
  const sink = flow.node()
  const eligible = disks.filter(
    one => ((one.state ?? 'in') === 'in' || one.state === 'down') && (one.weight ?? 1) > 0,
  )
  const shareOf = new Map(planned.table.disks.map((id, at) => [id, planned.shares[at]]))
  const { ends, totalReward } = addShares(flow, eligible, shareOf, sink)
  const caps = new Map(capsOf(policy))
  const isRemote = remoteTest(policy, eligible)
  before.forEach(row => {
    addPg(flow, source, eligible, ends, caps, planned.membersPerPg, new Set(row), isRemote)
  })
  const { amount, cost } = flow.run(source, sink)
  if (amount !== before.length * planned.membersPerPg) throw new Error(`flow of ${amount}`)
  const movement = cost + totalReward
  if (movement < 0 || movement > LOWER_BOUND_REWARD) throw new Error(`bounds not met: ${movement}`)
  return movement
}

function addShares(
  flow: MinCostFlow,
  disks: readonly TopologyDisk[],
  shareOf: ReadonlyMap<unknown, number>,
  sink: number,
): { ends: number[]; totalReward: number } {
  let totalReward = 0
  const bounded = (from: number, to: number, share: number) => {
    const low = Math.floor(share / GRID)
    flow.edge(from, to, low, -LOWER_BOUND_REWARD)
    flow.edge(from, to, Math.ceil(share / GRID) - low, 0)
    totalReward += low * LOWER_BOUND_REWARD
  }
  const sums = new Map<string, number>()
  for (const one of disks) {
    for (const path of pathsOf(one)) sums.set(path, (sums.get(path) ?? 0) + shareOf.get(one.id)!)
  }
  const nodes = new Map<string, number>()
  const nodeOf = (paths: readonly string[]): number => {
    if (paths.length === 0) return sink
    const [path, ...above] = paths
    const existing = nodes.get(path)
    if (existing !== undefined) return existing
    const node = flow.node()
    nodes.set(path, node)
    bounded(node, nodeOf(above), sums.get(path)!)
    return node
  }
  const ends = disks.map(one => {
    const end = flow.node()
    bounded(end, nodeOf(pathsOf(one)), shareOf.get(one.id)!)
    return end
  })
  return { ends, totalReward }
}

/** Returns unique names for the disk's peer, rack and zone, in that order. */
function pathsOf(one: TopologyDisk): string[] {
  return ['peer', 'rack', 'zone'].map(level => `${level} ${nameOf(one, level as Domain)}`)
}

/**
 * Returns a test for disks outside the localized zone. It matches none if that zone has no disk.
 */
function remoteTest(
  policy: Policy,
  disks: readonly TopologyDisk[],
): (one: TopologyDisk) => boolean {
  const { localize } = policy
  if (localize == null) return () => false
  if (!('zone' in localize)) throw new Error('the oracle does not support localized peers')
  const isMet = disks.some(one => one.zone === localize.zone)
  return one => isMet && one.zone !== localize.zone
}

function addPg(
  flow: MinCostFlow,
  source: number,
  disks: readonly TopologyDisk[],
  ends: readonly number[],
  caps: ReadonlyMap<Domain, number>,
  members: number,
  had: ReadonlySet<unknown>,
  isRemote: (one: TopologyDisk) => boolean,
): void {
  const pg = flow.node()
  flow.edge(source, pg, members, 0)
  // With a localized policy, at most all but one of the members may be remote.
  const remote = flow.node()
  flow.edge(pg, remote, members - 1, 0)
  const nodes = new Map<string, number>()
  disks.forEach((one, i) => {
    let above = isRemote(one) ? remote : pg
    for (const level of LEVELS) {
      const cap = caps.get(level)
      if (cap === undefined) continue
      const name = `${level} ${nameOf(one, level)}`
      let node = nodes.get(name)
      if (node === undefined) {
        node = flow.node()
        nodes.set(name, node)
        flow.edge(above, node, cap, 0)
      }
      above = node
    }
    flow.edge(above, ends[i], 1, had.has(one.id) ? 0 : 1)
  })
}
