import { Flags } from '@oclif/core'
import { jsonFlag, PrintingCommand } from '../../cli/base-command.ts'
import { renderJson } from '../../cli/format/output.ts'
import { formatPlan } from '../../cli/format/placement.ts'
import { readJsonFile, writeJsonFile } from '../../cli/json-file.ts'
import { type OwnContent, refuseOtherContent } from '../../cli/output-file.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'
import {
  CAPACITY_DEFAULTS,
  type CapacityOutput,
  PlacementError,
  type PlanWarning,
  planCapacity,
} from '../../placement/index.ts'

/** Unlike a topology, a plan states the least number of moves. */
const earlierPlan: OwnContent = {
  title: 'an earlier plan',
  kind: 'topology',
  matches: text => text.startsWith('{') && text.includes('"lower_bound":'),
}

export default class PlacementPlan extends PrintingCommand {
  static override summary = 'Plan data placement offline from a topology file'
  static override description =
    'Computes a placement with the same algorithm as the cluster, without a daemon. With ' +
    '--previous, which takes a plan saved by --out, it also shows how much data moves ' +
    'between which peers, how long that takes, the imbalance before and after, and which ' +
    'simultaneous failures the result tolerates.\n\n' +
    'The topology file is JSON: {"policies": [{"name", "copies" or "ec": "k+m", "domain", ' +
    '"max_per": {"rack": 2}, "class", "labels", "localize": {"peer" or "zone"}, "pgs"}], ' +
    '"disks": [{"id", "peer", "rack", "zone", "weight" or "size", "class", "labels", ' +
    '"state", "fill", "factor", "latency_us", "reserve"}]}. Weights are in bytes; plain ' +
    'ratios are treated as TiB in estimates of size and time.'
  static override examples = [
    '<%= config.bin %> placement plan --topology now.json --out now.plan.json',
    '<%= config.bin %> placement plan --topology with-8-peers.json --previous now.plan.json',
  ]
  static override baseFlags = { json: jsonFlag }
  static override flags = {
    topology: Flags.string({
      description: 'JSON file that describes the disks and policies',
      required: true,
      helpValue: 'PATH',
    }),
    previous: Flags.string({ description: 'earlier plan to start from', helpValue: 'PATH' }),
    out: Flags.string({ description: 'write the plan to this file', helpValue: 'PATH' }),
    rate: Flags.string({
      description: 'assumed copy rate per disk and second, for the time estimate',
      helpValue: 'SIZE',
      default: '100MiB',
    }),
    'allow-short': Flags.boolean({
      description: 'allow fewer replicas than requested if there are too few failure domains',
    }),
    used: Flags.string({
      description: 'total data in all replicas (default: from the fill levels, or else full disks)',
      helpValue: 'SIZE',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(PlacementPlan)
    const topology = readJsonFile(flags.topology)
    const previous = flags.previous === undefined ? undefined : readJsonFile(flags.previous)
    if (flags.out !== undefined) await refuseOtherContent(flags.out, earlierPlan)
    const plan = computePlan(topology, previous, {
      bytesPerSecond: parseSize(flags.rate),
      usedBytes: flags.used === undefined ? CAPACITY_DEFAULTS.usedBytes : parseSize(flags.used),
    })
    if (!flags['allow-short']) rejectUndersized(plan)
    if (flags.out !== undefined) writeJsonFile(flags.out, renderJson(plan))
    this.print(flags.json, plan, () => formatPlan(plan))
  }
}

function computePlan(
  topology: unknown,
  previous: unknown,
  options: { bytesPerSecond: number; usedBytes: number | null },
): CapacityOutput {
  try {
    return planCapacity(topology, previous, options)
  } catch (thrown) {
    if (!(thrown instanceof PlacementError)) throw thrown
    throw new ShoalError('bad_request', thrown.message, {
      why: `invalid input: ${thrown.code}`,
      next: thrown.hint,
      data: { placement_code: thrown.code },
    })
  }
}

/** Rejects a plan that has fewer replicas than its policies request. */
function rejectUndersized(plan: CapacityOutput): void {
  const isShort = ({ code }: PlanWarning) => code === 'short_pgs' || code === 'no_eligible_disk'
  const short = plan.warnings.find(isShort)
  if (short === undefined) return
  throw new ShoalError('bad_request', `policy ${short.subject}: ${short.message}`, {
    why: `invalid input: ${short.code}`,
    next: 'add failure domains, request fewer replicas, or accept the shortfall with --allow-short',
    data: { placement_code: short.code },
  })
}
