import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { decryptFlag } from '../../../cli/parse/encryption-flags.ts'
import { limitFlag, parseLimit, targetFlag } from '../../../cli/parse/site-flags.ts'
import { formatInterval, parsePositiveDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'

export default class BackupScheduleAdd extends ShoalCommand {
  static override summary = 'Back a volume up periodically'
  static override description =
    'The first backup starts now, and then one at the start of each interval, in UTC. Backups ' +
    'form chains: a full one and the increments after it. A chain is deleted when its newest ' +
    'backup is older than --keep, and a newer chain is complete. A volume has one schedule ' +
    'per target, which this command replaces.'
  static override examples = [
    '<%= config.bin %> backup schedule add db0 --to offsite --every 1d --keep 30d',
  ]
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    decrypt: decryptFlag,
    to: targetFlag,
    every: Flags.string({
      required: true,
      description: 'interval between backups',
      helpValue: 'DURATION',
    }),
    keep: Flags.string({
      required: true,
      description: 'time for which every backup is kept at least',
      helpValue: 'DURATION',
    }),
    'full-every': Flags.string({
      description: 'age at which a new chain starts (default: --keep, at most 30d)',
      helpValue: 'DURATION',
    }),
    limit: limitFlag,
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupScheduleAdd)
    const [every_ms, keep_ms] = [
      parsePositiveDuration(flags.every),
      parsePositiveDuration(flags.keep),
    ]
    if (keep_ms < every_ms)
      throw new ShoalError('usage', `the retention ${flags.keep} is shorter than the interval`, {
        next: 'use a longer --keep; m means minutes, so give months in weeks, as in 52w',
      })
    const fullEvery = flags['full-every']
    const body = {
      volume: args.volume,
      target: flags.to,
      every_ms,
      keep_ms,
      full_every_ms: fullEvery === undefined ? null : parsePositiveDuration(fullEvery),
      decrypt: flags.decrypt,
      limit: parseLimit(flags.limit),
    }
    const job = await this.client(flags).call('backup.schedule', { body })
    this.print(
      flags.json,
      job,
      () =>
        `backups of ${job.volume} to ${job.target}: every ${formatInterval(every_ms)}, kept for ${formatInterval(keep_ms)}`,
    )
  }
}
