import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatLimits } from '../../cli/format/tasks.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseMoveRate } from '../../common/move-rate.ts'

const limit = { min: 1, max: 65_536 }

export default class TaskSet extends ShoalCommand {
  static override summary = 'Limit the concurrency and rate of data movement'
  static override description =
    'The concurrency limits count the placement group replicas that are being copied at the ' +
    "same time; eight resyncs of returning replicas count as one. The leader's " +
    'reconcile.joins_max setting caps all of these limits. The rate limits apply only to ' +
    'placement groups that have all their replicas, and never throttle the repair of ' +
    'degraded ones.'
  static override examples = [
    '<%= config.bin %> task set rebalance --per-disk 1 --total 8',
    '<%= config.bin %> task set rebalance --disk-rate 50MiB --peer-rate 200MiB',
    '<%= config.bin %> task set rebalance --disk-rate none',
  ]
  static override args = {
    id: Args.string({ required: true, description: 'task ID; must be rebalance' }),
  }
  static override flags = {
    'per-disk': Flags.integer({ description: 'maximum concurrent copies to one disk', ...limit }),
    'per-peer': Flags.integer({ description: 'maximum concurrent copies to one peer', ...limit }),
    total: Flags.integer({
      description:
        'maximum concurrent copies in the cluster; 64, the default, grows to one per disk',
      ...limit,
    }),
    'disk-rate': Flags.string({
      description: 'maximum bytes per second to one disk',
      helpValue: 'SIZE|none',
    }),
    'peer-rate': Flags.string({
      description: 'maximum bytes per second to one peer',
      helpValue: 'SIZE|none',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskSet)
    const parseRate = (text?: string) => (text === undefined ? null : parseMoveRate(text))
    const body = {
      per_disk: flags['per-disk'] ?? null,
      per_peer: flags['per-peer'] ?? null,
      total: flags.total ?? null,
      disk_rate: parseRate(flags['disk-rate']),
      peer_rate: parseRate(flags['peer-rate']),
    }
    if (Object.values(body).every(value => value === null))
      throw new ShoalError('usage', 'nothing to set', {
        next: 'add --per-disk, --per-peer, --total, --disk-rate or --peer-rate',
      })
    const limits = await this.client(flags).call('task.set', { params: { id: args.id }, body })
    this.print(flags.json, limits, () => formatLimits(limits))
  }
}
