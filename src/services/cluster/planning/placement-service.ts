// Previews and commits topology changes, and shows the topology as a tree. Every change is planned
// before it is proposed, so that an impossible one is refused. The API routes call this service.

import { poll } from '../../../common/clock.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import { type ClusterState, peerName, type VolumeRecord, width } from '../../../data/state.ts'
import {
  CAPACITY_DEFAULTS,
  type Id,
  impliedDomain,
  planningBase,
  type TreeNode,
  treeOf,
} from '../../../placement/index.ts'
import { explainLock, lockedPolicyReason, refuseWeakerPolicies } from '../../../state/locks.ts'
import { findPolicy } from '../../../state/lookups.ts'
import { type DiskSpaces, usedBytesOf } from '../capacity/disk-space.ts'
import type { Used } from '../capacity/used-space.ts'
import { refuseShortPolicy } from '../placement-errors.ts'
import { topologyOf } from '../placement-input.ts'
import { refuseOversizedSplit } from '../policies/split-room.ts'
import { commandsFor } from './change-commands.ts'
import { type Forecast, forecast } from './forecast.ts'
import { applyChange, type PolicyChange, type TopologyChange } from './topology-change.ts'
import { type DataChange, dataChangeOf, noDataChange } from './volume-steps.ts'

/** Returns the last reported space of the disks. */
export type ReadSpaces = () => Promise<DiskSpaces>

/** Returns the usage of those volumes that could be measured, by volume ID. */
type ReadUsage = (
  state: ClusterState,
  volumes: VolumeRecord[],
) => Promise<ReadonlyMap<number, Used>>

/** How long the forecast of a peer's first disk waits for the reports of the other disks. */
const firstReportsMs = 10_000

/** Options for `PlacementService.change`. */
export interface ChangeOptions {
  /** Accept a policy whose PGs cannot get all their replicas. */
  mayBeShort?: boolean | undefined
  /** Transfer rate of one disk, used to estimate the duration. */
  bytesPerSecond?: number | null | undefined
  /** May refuse the change because of its plan. */
  check?: ((plan: Forecast) => void) | undefined
}

/** Plans and commits topology changes. `self` is the name of the local peer. */
export class PlacementService {
  readonly #cluster: ClusterPort
  readonly #spaces: ReadSpaces
  readonly #usage: ReadUsage
  readonly #self: string

  constructor(cluster: ClusterPort, spaces: ReadSpaces, usage: ReadUsage, self: string) {
    this.#cluster = cluster
    this.#self = self
    this.#spaces = spaces
    this.#usage = usage
  }

  /** Returns what `change` would result in, without committing it. It fails where the change would. */
  async preview(
    change: TopologyChange,
    bytesPerSecond: number | null,
    mayBeShort = false,
  ): Promise<Forecast> {
    const state = await this.#cluster.state()
    const after = applyChange(state, change, this.#self)
    const commands = commandsFor(state, change, after)
    refuseWeakerPolicies(state, after.policies, await this.#cluster.nowMs())
    if (change.type === 'disk_add') await this.#awaitFirstReports(state)
    const plan = await this.#forecast(change, state, after, bytesPerSecond)
    await this.#refuseUnfit(state, after, { change, commands, plan, mayBeShort })
    return plan
  }

  /** Runs the checks of a planned change, which its preview and its commit share. */
  async #refuseUnfit(
    before: ClusterState,
    after: ClusterState,
    {
      change,
      commands,
      plan,
      mayBeShort,
    }: { change: TopologyChange; commands: Command[]; plan: Forecast; mayBeShort: boolean },
  ): Promise<void> {
    if (change.type === 'policy_set' && affectsMembers(change.change) && !mayBeShort) {
      const name = change.change.name ?? change.policy
      refuseShortPolicy(plan.warnings, name, findPolicy(after, name))
    }
    await refuseOversizedSplit(this.#cluster, before, commands)
  }

  /**
   * Waits briefly for the first reports of the disks. A peer that has just joined knows the space
   * of no disk, and would overlook that data does not fit.
   */
  async #awaitFirstReports(state: ClusterState): Promise<void> {
    if (state.disks.some(disk => peerName(state, disk.peer) === this.#self)) return
    const serving = topologyOf(state).disks.filter(disk => disk.state === 'in')
    await poll(firstReportsMs, 100, async () => {
      const spaces = await this.#spaces()
      return serving.every(disk => spaces.has(Number(disk.id))) || undefined
    })
  }

  /**
   * Returns the forecast for an operation of another service. `outcome` returns the cluster state
   * that the operation would leave.
   */
  async previewOutcome(
    outcome: (state: ClusterState) => ClusterState,
    bytesPerSecond: number | null,
  ): Promise<Forecast> {
    const state = await this.#cluster.state()
    return this.#forecast({ type: 'none' }, state, outcome(state), bytesPerSecond)
  }

  async #forecast(
    change: TopologyChange,
    before: ClusterState,
    after: ClusterState,
    rate: number | null,
  ): Promise<Forecast> {
    const spaces = await this.#spaces()
    const bytesPerSecond = rate ?? CAPACITY_DEFAULTS.bytesPerSecond
    const data = await this.#dataChange(change, after)
    const usage = (await this.#cluster.data.request('policy.usage', {})).disks
    const outcome = await forecast({ change, before, after, data, spaces, usage, bytesPerSecond })
    return withNames(after, outcome)
  }

  async #dataChange(change: TopologyChange, after: ClusterState): Promise<DataChange> {
    if (change.type !== 'steps') return noDataChange
    const steps = change.steps.filter(step => step.type === 'volume')
    const names = new Set(steps.map(step => step.name))
    const volumes = after.volumes.filter(volume => names.has(volume.name))
    return dataChangeOf(after, steps, await this.#usage(after, volumes))
  }

  /**
   * Commits `change` and returns its plan.
   * @throws ShoalError `bad_request` if the result cannot be placed, in which case nothing is
   *   changed; also the errors of `applyChange`, `commandsFor` and `refuseOversizedSplit`.
   */
  async change(
    change: TopologyChange,
    { mayBeShort = false, bytesPerSecond = null, check }: ChangeOptions = {},
  ): Promise<Forecast> {
    let plan: Forecast | undefined
    let plannedAt: number | undefined
    const explain = explainLock(await this.#cluster.state(), lockedPolicyReason)
    await this.#cluster
      .change(async state => {
        const after = applyChange(state, change, this.#self)
        // The forecast is slow, and reads all volumes. Repeating it for each new one might never end.
        if (!plan || plannedAt !== state.topology_epoch) {
          plan = await this.#forecast(change, state, after, bytesPerSecond)
          plannedAt = state.topology_epoch
        }
        const commands = commandsFor(state, change, after)
        await this.#refuseUnfit(state, after, { change, commands, plan, mayBeShort })
        check?.(plan)
        return commands
      })
      .catch(explain)
    return plan!
  }

  /** Returns the tree of zones, racks, peers and disks, with names instead of peer IDs. */
  async tree(): Promise<TreeNode[]> {
    const state = await this.#cluster.state()
    const topology = topologyOf(state, usedBytesOf(await this.#spaces()))
    const tables = state.policies
      .filter(policy => policy.pgs.length > 0)
      .map(policy =>
        planningBase({ name: policy.id, pgs: policy.pgs }, policy.pg_count, width(policy)),
      )
    return treeOf(topology, tables).map(node => namedNode(state, node))
  }
}

/**
 * Returns whether the change affects the replica count or the eligible disks. If it does not, any
 * shortfall existed before and is no reason to refuse it.
 */
function affectsMembers(change: PolicyChange): boolean {
  const { copies, failure_domain, max_per, labels } = change
  return [copies, failure_domain, change.class, max_per, labels].some(one => one !== null)
}

/** Replaces the policy and peer IDs in the output of placement by names. */
function withNames(state: ClusterState, output: Forecast): Forecast {
  // Only the effects name a policy that the cluster creates for itself. They have the order of the policies.
  const names = new Map(output.policies.map(({ name }, at) => [name, output.effects[at]!.policy]))
  const policies = output.policies.map(policy => ({ ...policy, name: names.get(policy.name)! }))
  const moves = output.moves.map(move => ({
    ...move,
    from: move.from === null ? null : peerOf(state, move.from),
    to: peerOf(state, move.to),
  }))
  const warnings = output.warnings.map(warning => {
    const isDisk = warning.code === 'slow_disk'
    const subject = isDisk ? warning.subject : names.get(warning.subject)!
    return { ...warning, subject }
  })
  return { ...output, policies, moves, warnings }
}

function peerOf(state: ClusterState, id: Id): string {
  return peerName(state, Number(id))
}

function namedNode(state: ClusterState, node: TreeNode): TreeNode {
  const children = node.children.map(child => namedNode(state, child))
  if (node.level === 'disk') return { ...node, children }
  if (node.level === 'peer') return { ...node, name: peerOf(state, node.name), children }
  // A peer without a rack forms its own, and also its own zone. Placement names both after its ID.
  let first = node
  while (first.level !== 'peer') first = first.children[0]!
  const isImplied = node.name === impliedDomain(first.name)
  return {
    ...node,
    name: isImplied ? impliedDomain(peerOf(state, first.name)) : node.name,
    children,
  }
}
