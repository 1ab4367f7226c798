// Predicts the whole outcome of a change, including what the leader then does by itself
// (docs/internals/commands.md): the data that moves, and the replicas, the space and the tolerance of every
// policy before and after. `PlacementService` returns it for a dry run and for the change itself.
import type { Static } from 'typebox'
import { defaults } from '../../../common/defaults.ts'
import { formatSize } from '../../../common/units.ts'
import type { PolicyUsage } from '../../../data/protocol.ts'
import {
  type ClusterState,
  dataShards,
  overheadOf,
  type PolicyRecord,
  width,
} from '../../../data/state.ts'
import {
  type CapacityOutput,
  capacityOffLoop,
  chooseRetained,
  type PlanWarning,
  toleranceIn,
} from '../../../placement/index.ts'
import { classRuleOf } from '../../../state/documents/policy-classes.ts'
import { type DiskSpaces, movementFullRatio } from '../capacity/disk-space.ts'
import { noSpaceWarnings } from '../capacity/plan-fit.ts'
import {
  distributionOf,
  estimatedSpace,
  Projection,
  withGrownDisks,
  withNewDisks,
} from '../capacity/projection.ts'
import { ReplicaSizes } from '../capacity/replica-sizes.ts'
import { rethrowPlacementError } from '../placement-errors.ts'
import { placementPolicy, planInput, topologyOf } from '../placement-input.ts'
import { automaticStep, describeStep, withAutomaticStep } from '../policies/default-policy.ts'
import { automaticPgCount } from '../policies/pg-count.ts'
import { defaultPolicyOf, withNewPolicy } from '../policies/policies.ts'
import { describePostponement } from '../policies/postponed-growth.ts'
import { volumesOf } from '../views.ts'
import type { EffectSchema, RiskSchema } from './schemas.ts'
import { splitPgs, type TopologyChange } from './topology-change.ts'
import { type DataChange, netGrowthOf, noDataChange } from './volume-steps.ts'
import { withinQuorum } from './write-tolerance.ts'

/** One policy before a change, and after all data has moved. */
export type Effect = Static<typeof EffectSchema>
/** A way in which a change worsens existing volumes. */
export type Risk = Static<typeof RiskSchema>

/** The outcome of a change. The fields of `CapacityOutput` name policies and peers by their IDs. */
export interface Forecast extends CapacityOutput {
  /** One sentence for each step that the leader takes afterwards, or does not take. */
  automatic: string[]
  effects: Effect[]
  risks: Risk[]
}

/** A change, and what is known when it is requested. */
export interface ForecastInput {
  change: TopologyChange
  before: ClusterState
  /** The result of `applyChange`. */
  after: ClusterState
  /** What the change does to volumes. By default, it does nothing. */
  data?: DataChange
  spaces: DiskSpaces
  /** The stored bytes by disk and policy. Without them, a disk's bytes are divided by the volumes' sizes. */
  usage?: PolicyUsage['disks'] | undefined
  /** The rate at which one disk copies. */
  bytesPerSecond: number
}

/** The disk IDs of every PG, by policy ID. */
type Tables = Map<number, number[][]>

type Service = Effect['before']

/** The redundancy and space that a forecast shows for a policy before it exists. */
const noService: Service = {
  members: 0,
  min_in_sync: 0,
  class: null,
  uses_hard_disks: false,
  available: 0,
  tolerates: { disk: 0, peer: 0, rack: 0, zone: 0 },
  writes_tolerate: { disk: 0, peer: 0, rack: 0, zone: 0 },
}

/**
 * The part of its available space that a policy must keep, or else a change needs a confirmation.
 * It is below one half, because removing one of two equal disks halves the space, and is no
 * surprise.
 */
const spaceKeptMin = 0.4

const domains = ['disk', 'peer', 'rack', 'zone'] as const

/**
 * Returns the outcome of a change. `risks` omits what would happen without it too.
 * @throws ShoalError `bad_request` if the result cannot be placed.
 */
export async function forecast(input: ForecastInput): Promise<Forecast> {
  const outcome = await outcomeOf(input)
  if (outcome.risks.length === 0) return outcome
  // Without a plan for the present state, every risk is new.
  const unchanged = { ...input, after: input.before, data: noDataChange }
  const { risks: pending } = await outcomeOf(unchanged).catch(() => ({
    risks: [] as Risk[],
  }))
  const takesSpace = 'state' in input.change && input.change.state !== 'in'
  // Redundancy that is already being lost can still fall further, and a drain can overfill further disks.
  const canWorsen = ({ code }: Risk) =>
    code === 'less_redundancy' || (code === 'no_space' && takesSpace)
  const isNew = (risk: Risk) =>
    canWorsen(risk) || !pending.some(one => one.code === risk.code && one.policy === risk.policy)
  return { ...outcome, risks: outcome.risks.filter(isNew) }
}

async function outcomeOf(input: ForecastInput): Promise<Forecast> {
  const { before, data = noDataChange, bytesPerSecond } = input
  const spaces = withGrownDisks(before, input.after, input.spaces)
  const { state, automatic } = withAutomaticChanges(input, spaces)
  const plan = await planOf(before, state, bytesPerSecond)
  const noSpace = noSpaceWarnings(state, plan.policies, withNewDisks(state, spaces))
  const tables = finalTables(state, plan)
  const was = servicesOf(before, presentTables(before), input.spaces, one => one.min_in_sync)
  const will = servicesOf(state, tables, spaces, finalMinInSync, netGrowthOf(data))
  const effects = state.policies.map(policy => {
    const after = will.get(policy.id)!
    return { policy: policy.name, before: was.get(policy.id) ?? noService, after }
  })
  const risks = state.policies.flatMap((policy, at) => {
    const overflow = noSpace.find(warning => warning.subject === policy.id)?.message
    const earlier = before.policies.find(one => one.id === policy.id)
    return earlier ? risksOf(input, earlier, effects[at]!, overflow) : []
  })
  const rebalanced = movedBytes(state, tables, spaces, input.usage)
  const busiest = plan.disks.reduce((most, one) => Math.max(most, one.arriving, one.leaving), 0)
  let moved_bytes = rebalanced
  let slowestBytes = (busiest * rebalanced) / Math.max(1, plan.moved)
  for (const policy of state.policies) {
    const copied = data.copied.get(policy.id) ?? 0
    moved_bytes += Math.round(copied * overheadOf(policy))
    slowestBytes += copied
  }
  const seconds = Math.ceil(slowestBytes / bytesPerSecond)
  const warnings = [...plan.warnings, ...noSpace, ...oversizeWarnings(state, tables, spaces, data)]
  return { ...plan, moved_bytes, seconds, warnings, automatic, effects, risks }
}

/** Warns of the policies that have no room for what their volumes gain, before any data is freed. */
function oversizeWarnings(
  state: ClusterState,
  tables: Tables,
  spaces: DiskSpaces,
  { added, copied }: DataChange,
): PlanWarning[] {
  if (added.size === 0) return []
  // A disk that has not reported yet counts as empty, so that it cannot hide a volume that is far too large.
  const empty = state.disks.map(disk => [disk.id, estimatedSpace(disk.size_bytes)] as const)
  const bestCase = new Map([...empty, ...spaces])
  const projection = new Projection(state, bestCase, distributionsOf(tables), added)
  return state.policies.flatMap(policy => {
    const bytes = Math.round(added.get(policy.id) ?? 0)
    const fillMax = copied.get(policy.id) ? movementFullRatio : 1
    if (bytes === 0 || (projection.highestFill(policy) ?? 0) <= fillMax) return []
    const message = `the ${formatSize(bytes)} of its new, grown or moved volumes will not fit, so some will be refused`
    return [{ code: 'no_space' as const, message, subject: policy.id }]
  })
}

/**
 * Plans `state`. The planner sees only the first members of a policy that loses replicas, and would count
 * a move to a disk that already is a later member. The moves of such a plan are counted again.
 */
async function planOf(before: ClusterState, state: ClusterState, bytesPerSecond: number) {
  const options = { bytesPerSecond, usedBytes: 0 }
  const plan = await capacityOffLoop(planInput(state), options).catch(rethrowPlacementError)
  const losesReplicas = (policy: PolicyRecord) =>
    before.policies.some(one => one.id === policy.id && width(one) > width(policy))
  if (plan.moved === 0 || !state.policies.some(losesReplicas)) return plan
  const policies = state.policies.map((policy, at) => {
    if (!losesReplicas(policy)) return policy
    const pgs = policy.pgs.map(pg => {
      const isDropped = (disk: number) => !plan.policies[at]!.table[pg.index]!.includes(disk)
      const kept = pg.members.filter(disk => !isDropped(disk))
      return { ...pg, members: [...kept, ...pg.members.filter(isDropped)] }
    })
    return { ...policy, pgs }
  })
  const recounted = await capacityOffLoop(planInput({ ...state, policies }), options)
  const { moved, lower_bound, moves, disks } = recounted
  return { ...plan, moved, lower_bound, moves, disks }
}

/**
 * Returns the state after a change, with what the cluster would then do by itself: create the
 * default policy with the first disk, and adjust the policies.
 */
function withAutomaticChanges({ change, after }: ForecastInput, spaces: DiskSpaces) {
  const automatic: string[] = []
  const first = change.type === 'disk_add' ? defaultPolicyOf(after) : null
  const changed = first ? withNewPolicy(after, first) : after
  if (first)
    automatic.push(
      `policy ${first.name} is created, with ${first.copies} of ${defaults.copies} replicas`,
    )
  const step = automaticStep(changed, spaces)
  const state = step ? withAutomaticStep(changed, step) : changed
  if (step) automatic.push(...describeStep(changed, step))
  const postponement = step && describePostponement(changed, step)
  if (postponement) automatic.push(`${postponement.message}; ${postponement.next}`)
  const policies = state.policies.map(policy => {
    const pg_count = automaticPgCount(state, policy)
    if (pg_count === policy.pg_count) return policy
    automatic.push(
      `policy ${policy.name} grows from ${policy.pg_count} to ${pg_count} placement groups`,
    )
    return { ...policy, pg_count, pgs: splitPgs(policy, pg_count) }
  })
  return { state: { ...state, policies }, automatic }
}

/** Returns the members that the PGs have or are getting, without those on disks that are being removed. */
function presentTables(state: ClusterState): Tables {
  const staying = new Set(
    topologyOf(state).disks.flatMap(disk => (disk.state === 'out' ? [] : [disk.id])),
  )
  const rowsOf = (policy: PolicyRecord) =>
    policy.pgs.map(pg => pg.members.filter(disk => staying.has(disk)).slice(0, width(policy)))
  return new Map(state.policies.map(policy => [policy.id, rowsOf(policy)]))
}

/**
 * Returns the PG tables as they will be once a plan is carried out. A member without a possible
 * replacement stays, unless its disk is removed (`nextBatch`).
 */
function finalTables(state: ClusterState, plan: CapacityOutput): Tables {
  const present = presentTables(state)
  const disksById = new Map(topologyOf(state).disks.map(disk => [disk.id, disk]))
  const facts = { disksById, isAvailable: () => true }
  return new Map(
    state.policies.map((policy, at) => {
      const current = new Map(policy.pgs.map((pg, i) => [pg.index, present.get(policy.id)![i]!]))
      const rows = plan.policies[at]!.table.map((row, index) => {
        const planned = row.filter(disk => disk !== null).map(Number)
        const vacant = width(policy) - planned.length
        if (vacant === 0) return planned
        const others = (current.get(index) ?? []).filter(disk => !planned.includes(disk))
        return [...planned, ...chooseRetained(others, planned, vacant, facts, planned).map(Number)]
      })
      return [policy.id, rows]
    }),
  )
}

function distributionsOf(tables: Tables) {
  return new Map([...tables].map(([id, rows]) => [id, distributionOf(rows)]))
}

/** Returns what each policy provides with `tables`, by policy ID. `growth` is that of `Projection`. */
function servicesOf(
  state: ClusterState,
  tables: Tables,
  spaces: DiskSpaces,
  minInSyncOf: (policy: PolicyRecord, members: number) => number,
  growth?: ReadonlyMap<number, number>,
): Map<number, Service> {
  const projection = new Projection(state, spaces, distributionsOf(tables), growth)
  const toleranceOf = toleranceIn(withoutConflicts(state))
  const rotating = new Set(state.disks.filter(disk => disk.class === 'hdd').map(disk => disk.id))
  const serviceOf = (policy: PolicyRecord): Service => {
    const rows = tables.get(policy.id)!
    const members = rows.reduce((fewest, row) => Math.min(fewest, row.length), rows[0]?.length ?? 0)
    const min_in_sync = minInSyncOf(policy, members)
    const rules = placementPolicy(state, policy)
    return {
      members,
      min_in_sync,
      class: classRuleOf(state, policy),
      uses_hard_disks: rows.some(row => row.some(disk => rotating.has(disk))),
      available: projection.available(policy),
      tolerates: toleranceOf(rules, rows),
      writes_tolerate: withinQuorum(state, toleranceOf(rules, rows, min_in_sync)),
    }
  }
  return new Map(state.policies.map(policy => [policy.id, serviceOf(policy)]))
}

/**
 * Returns the topology without the racks that are in two zones. A change may repair such a rack;
 * until then, its parts count as separate racks.
 */
function withoutConflicts(state: ClusterState) {
  const zones = new Map<unknown, unknown>()
  const disks = topologyOf(state).disks.map(disk => {
    if (!zones.has(disk.rack)) zones.set(disk.rack, disk.zone)
    const isSplit = disk.rack !== null && zones.get(disk.rack) !== disk.zone
    return isSplit ? { ...disk, rack: null } : disk
  })
  return { disks }
}

/**
 * Returns the `min_in_sync` that a policy will have with `members` members. A deferred minimum
 * rises as far as one member stays spare (`planMinInSync`).
 */
function finalMinInSync(policy: PolicyRecord, members: number): number {
  return Math.max(policy.min_in_sync, Math.min(policy.deferred_min_in_sync ?? 0, members - 1))
}

function movedBytes(
  state: ClusterState,
  tables: Tables,
  spaces: DiskSpaces,
  usage: ForecastInput['usage'] = {},
): number {
  const sizes = new ReplicaSizes(state, spaces)
  let bytes = 0
  for (const { id, pgs } of state.policies) {
    const measured = pgs.flatMap(pg => pg.in_sync).filter(disk => usage[disk] !== undefined)
    const stored = [...new Set(measured)].reduce((sum, disk) => sum + (usage[disk]![id] ?? 0), 0)
    const size = measured.length > 0 ? stored / measured.length : sizes.of(id)
    for (const { index, members } of pgs)
      bytes += size * tables.get(id)![index]!.filter(one => !members.includes(one)).length
  }
  return Math.round(bytes)
}

/**
 * Returns whether a change shows that the operator accepts hard disks in a policy: it chooses the
 * policy's class, or only records the class that a member already has.
 */
function acceptsHardDisks(change: TopologyChange, policy: PolicyRecord): boolean {
  switch (change.type) {
    case 'steps':
      return change.steps.some(step => step.type !== 'volume' && acceptsHardDisks(step, policy))
    case 'policy_set':
      return change.policy === policy.name && change.change.class !== null
    case 'disk_set':
      return change.class === 'hdd' && policy.pgs.some(pg => pg.members.includes(change.disk))
    default:
      return false
  }
}

/**
 * Returns the ways in which a change would worsen a policy, and so needs a confirmation. `policy`
 * is the record before the change, and `overflow` says why its data would not fit.
 */
function risksOf(
  input: ForecastInput,
  policy: PolicyRecord,
  { policy: name, before, after }: Effect,
  overflow: string | undefined,
): Risk[] {
  const { change, before: state, spaces } = input
  const volumes = volumesOf(state, policy.id)
  if (volumes.length === 0) return []
  const risks: Risk[] = []
  const add = (code: Risk['code'], message: string) => risks.push({ code, policy: name, message })
  const promised = domains.filter(
    (one, level) => level <= domains.indexOf(policy.failure_domain) || one in policy.max_per,
  )
  const weaker = promised.find(one => after.tolerates[one] < before.tolerates[one])
  // Naming the rack of a peer changes what is known, and not what is survived.
  if (weaker && change.type !== 'peer_domains') {
    const counts = `from ${before.tolerates[weaker]} to ${after.tolerates[weaker]}`
    add('less_redundancy', `reduce the failed ${weaker}s that policy ${name} survives ${counts}`)
  }
  const wasOnFlash = !before.uses_hard_disks && before.members > 0
  if (after.uses_hard_disks && wasOnFlash && !acceptsHardDisks(change, policy))
    add(
      'slower_media',
      `move replicas of policy ${name} from flash to hard disks, for which its writes then wait`,
    )
  const provisioned = volumes.reduce((sum, volume) => sum + volume.size_bytes, 0)
  const unwritten =
    provisioned - new ReplicaSizes(state, spaces).totalOf(policy) * dataShards(policy)
  if (overflow) add('no_space', `overfill policy ${name} (${overflow})`)
  else if (before.available !== null && after.available !== null) {
    const sizes = `from ${formatSize(before.available)} to ${formatSize(after.available)}`
    if (after.available < Math.min(unwritten, before.available * spaceKeptMin))
      add(
        'less_space',
        `reduce the available space of policy ${name} ${sizes}, less than its volumes can still fill`,
      )
  }
  return risks
}
