// Capacity planning: reports how a topology would be laid out, and how much data must move to get
// there (docs/operating/policies.md). It serves `shoal placement plan` and the `--dry-run`
// option of cluster commands.
import { PlacementError } from '../errors.ts'
import {
  checkAmounts,
  checkFields,
  DISK_FIELDS,
  LOCALIZE_FIELDS,
  POLICY_FIELDS,
} from '../input/file-fields.ts'
import { checkPolicies } from '../input/policy.ts'
import { rowsOf, tablesFrom } from '../input/table-json.ts'
import { type CheckedTopology, checkTopology } from '../input/topology.ts'
import { GRID, HOLE } from '../limits.ts'
import { type PlanInput, plan } from '../plan.ts'
import type { Id, PgTable, Plan, PlanWarning, Policy, Spread, TopologyDisk } from '../types.ts'
import { type Tolerance, toleranceOf } from './fault-tolerance.ts'
import { indexesOf, type Movement, movementBetween, type PeerMovement } from './movement.ts'
import { spreadOf } from './spread.ts'

/** The format of the topology file: the disks, and the policies to place on them. */
export interface CapacityInput {
  readonly policies: readonly Policy[]
  readonly disks: readonly TopologyDisk[]
}

/** Assumptions for the estimates of bytes and duration. */
export interface CapacityOptions {
  /** The rate at which one disk reads or writes while data moves. */
  readonly bytesPerSecond: number
  /**
   * Total bytes of all members. Null sums fill × weight over the disks; unmeasured disks are full.
   */
  readonly usedBytes: number | null
}

/**
 * The default assumptions of a capacity report: each disk copies 100 MiB/s, and the usage is
 * derived from the topology.
 */
export const CAPACITY_DEFAULTS: CapacityOptions = {
  bytesPerSecond: 100 * 1024 * 1024,
  usedBytes: null,
}

/** The planned table of one policy. */
export interface PolicyOutput {
  readonly name: Id
  readonly pgs: number
  /** The disks of every PG by position; null marks a hole. */
  readonly table: (Id | null)[][]
  readonly members_per_pg: number
  /** Number of simultaneous failures at each level that lose no data. */
  readonly tolerates: Tolerance
}

/** One disk's totals over all policies, in members. */
export interface DiskOutput {
  readonly disk: Id
  readonly members: number
  readonly share: number
  readonly arriving: number
  readonly leaving: number
}

/** The output of `shoal placement plan --json`. */
export interface CapacityOutput {
  readonly schema_version: 1
  readonly policies: PolicyOutput[]
  /** The levels of failure domains that the topology has. */
  readonly levels: (keyof Tolerance)[]
  readonly moved: number
  readonly lower_bound: number
  /** Largest deviation from the fair share, in members. */
  readonly spread: Spread
  /** The deviation of the previous tables from the new shares; null if there are none. */
  readonly spread_before: Spread | null
  readonly seconds: number
  readonly moved_bytes: number
  readonly moves: PeerMovement[]
  readonly disks: DiskOutput[]
  readonly warnings: PlanWarning[]
}

/**
 * Plans from parsed, untrusted JSON, without a cluster. `input` should be a `CapacityInput`, and
 * `previous` an earlier `CapacityOutput`.
 * @throws PlacementError if either document or an option is invalid.
 */
export function planCapacity(
  input: unknown,
  previous: unknown = undefined,
  options: CapacityOptions = CAPACITY_DEFAULTS,
): CapacityOutput {
  const { disks, policies } = checkInput(input)
  const before = previous === undefined ? [] : tablesFrom(previous, policies)
  checkOptions(options)
  const all = { topology: { disks }, policies, previous: before }
  return capacityOf(all, plan(all), options)
}

/**
 * Builds the report for `planned`, which must be the plan of `input`.
 * @throws PlacementError `bad_limits` if an option is invalid.
 */
export function capacityOf(
  input: PlanInput,
  planned: Plan,
  options: CapacityOptions,
): CapacityOutput {
  checkOptions(options)
  const { policies, previous: before = [] } = input
  const topology = checkTopology(input.topology)
  const tables = planned.policies.map(one => one.table)
  const movement = movementBetween(topology, before, tables)
  const bytesPerMember = bytesOfMember(topology, tables, options.usedBytes)
  return {
    schema_version: 1,
    policies: policyOutputs(topology, policies, planned),
    levels: [
      'disk',
      'peer',
      ...(['rack', 'zone'] as const).filter(level =>
        input.topology.disks.some(disk => (disk[level] ?? null) !== null),
      ),
    ],
    moved: planned.moved,
    lower_bound: planned.lowerBound,
    spread: planned.spread,
    spread_before: before.length === 0 ? null : spreadBefore(topology, before, planned),
    seconds: secondsOf(movement, bytesPerMember, options.bytesPerSecond),
    moved_bytes: Math.floor(planned.moved * bytesPerMember),
    moves: [...movement.between],
    disks: diskOutputs(topology, planned, movement),
    warnings: [...planned.warnings],
  }
}

function checkInput(input: unknown): CapacityInput {
  const { disks, policies } = (input ?? {}) as Partial<CapacityInput>
  if (Array.isArray(disks) && Array.isArray(policies)) {
    checkFields(input, ['policies', 'disks'], 'the topology file')
    policies.forEach((policy, i) => {
      checkFields(policy, POLICY_FIELDS, `policies[${i}]`)
      checkFields(policy?.localize, LOCALIZE_FIELDS, `policies[${i}].localize`)
    })
    disks.forEach((disk, i) => {
      checkFields(disk, DISK_FIELDS, `disks[${i}]`)
      checkAmounts(disk, `disks[${i}]`)
    })
    return { disks, policies }
  }
  throw new PlacementError(
    'bad_input',
    'the topology file must contain the lists "policies" and "disks"',
    'for example {"policies":[{"name":"a","copies":3}],"disks":[{"id":1,"peer":"p1"}]}',
  )
}

function checkOptions({ bytesPerSecond, usedBytes }: CapacityOptions): void {
  if (bytesPerSecond > 0 && Number.isFinite(bytesPerSecond)) {
    if (usedBytes === null || (usedBytes >= 0 && Number.isFinite(usedBytes))) return
  }
  throw new PlacementError(
    'bad_limits',
    'the rate or size is not a positive number',
    'specify it in bytes',
  )
}

function policyOutputs(
  topology: CheckedTopology,
  policies: readonly Policy[],
  planned: Plan,
): PolicyOutput[] {
  const checked = checkPolicies(policies)
  return planned.policies.map(({ table, membersPerPg }, i) => ({
    name: table.name,
    pgs: table.pgs,
    table: rowsOf(table),
    members_per_pg: membersPerPg,
    tolerates: toleranceOf(topology, checked[i], table),
  }))
}

function countMembers(topology: CheckedTopology, tables: readonly PgTable[]): Int32Array {
  const loads = new Int32Array(topology.disks.length)
  for (const table of tables) {
    const indexes = indexesOf(topology, table)
    for (const disk of table.slots) {
      if (disk !== HOLE && indexes[disk] >= 0) loads[indexes[disk]] += 1
    }
  }
  return loads
}

function sumShares(topology: CheckedTopology, planned: Plan): Float64Array {
  const shares = new Float64Array(topology.disks.length)
  for (const policy of planned.policies) {
    for (let i = 0; i < shares.length; i++) shares[i] += policy.shares[i]
  }
  return shares
}

function spreadBefore(
  topology: CheckedTopology,
  before: readonly PgTable[],
  planned: Plan,
): Spread {
  const pgs = new Map(before.map(table => [table.name, table.pgs]))
  const shares = new Float64Array(topology.disks.length)
  for (const { table, shares: own } of planned.policies) {
    // Scale the shares to the previous PG count.
    const part = (pgs.get(table.name) ?? 0) / table.pgs
    for (let i = 0; i < shares.length; i++) shares[i] += own[i] * part
  }
  return spreadOf(topology, countMembers(topology, before), shares)
}

/**
 * The bound below which a disk's weight is taken for a ratio, such as 1, 4 or 8, and is read as
 * TiB. Larger weights are bytes.
 */
const RATIO_MAX = 2 ** 20
const TIB = 2 ** 40

function bytesOfMember(
  topology: CheckedTopology,
  tables: readonly PgTable[],
  usedBytes: number | null,
): number {
  let used = 0
  let members = 0
  for (const disk of topology.disks) {
    const bytes = disk.rawWeight < RATIO_MAX ? disk.rawWeight * TIB : disk.rawWeight
    used += bytes * (disk.fill ?? 1)
  }
  for (const load of countMembers(topology, tables)) members += load
  return members === 0 ? 0 : (usedBytes ?? used) / members
}

/** Estimates the duration from the busiest disk, since all disks transfer in parallel. */
function secondsOf(movement: Movement, bytesPerMember: number, bytesPerSecond: number): number {
  let busiest = 0
  for (let i = 0; i < movement.arriving.length; i++) {
    busiest = Math.max(busiest, movement.arriving[i], movement.leaving[i])
  }
  return Math.ceil((busiest * bytesPerMember) / bytesPerSecond)
}

function diskOutputs(topology: CheckedTopology, planned: Plan, movement: Movement): DiskOutput[] {
  const shares = sumShares(topology, planned)
  const members = countMembers(
    topology,
    planned.policies.map(one => one.table),
  )
  return topology.ids.map((disk, i) => ({
    disk,
    members: members[i],
    share: shares[i] / GRID,
    arriving: movement.arriving[i],
    leaving: movement.leaving[i],
  }))
}
