import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { backupSchedules } from '../../../cli/observed.ts'
import { decryptFlag } from '../../../cli/parse/encryption-flags.ts'
import { limitFlag, parseLimit, targetFlag } from '../../../cli/parse/site-flags.ts'
import { formatInterval, parsePositiveDuration } from '../../../common/duration.ts'
import { formatBackupRetention, parseBackupRetention } from '../../../common/retention.ts'
import { renderTable } from '../../../common/text/table.ts'

export default class BackupScheduleAdd extends ShoalCommand {
  /** `shoal schedule add --volume` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Back a volume up periodically'
  static override description =
    'The first backup starts now, and then one at the start of each interval, in UTC. Backups ' +
    'form chains: a full one and the increments after it. The first duration of --keep keeps ' +
    'every backup. Each further one keeps a backup per unit, so 12mo is one for each of twelve ' +
    'months. Only periods that have an intact backup count. A backup also stays while a kept ' +
    'one builds on it. A volume has one schedule per target, which this command replaces.'
  static override examples = [
    '<%= config.bin %> backup schedule add db0 --to offsite --every 1d --keep 30d',
    '<%= config.bin %> backup schedule add db0 --to offsite --every 1h --keep 24h,7d,4w,12mo --dry-run',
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
      description: 'times for which backups are kept, such as 30d or 7d,4w,12mo',
      helpValue: 'DURATIONS',
    }),
    'keep-min': Flags.integer({
      description: 'number of intact backups that is kept at any age (default: 3)',
      helpValue: 'COUNT',
      min: 1,
    }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'list what this retention would delete, without changing anything',
      default: false,
    }),
    'full-every': Flags.string({
      description: 'age at which a new chain starts (default: the longest --keep, at most 365d)',
      helpValue: 'DURATION',
    }),
    limit: limitFlag,
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupScheduleAdd)
    const api = this.client(flags)
    await this.observe(() => backupSchedules(api, args.volume))
    const every_ms = parsePositiveDuration(flags.every)
    const retention = {
      volume: args.volume,
      target: flags.to,
      every_ms,
      ...parseBackupRetention(flags.keep, every_ms),
      ...(flags['keep-min'] !== undefined && { keep_min: flags['keep-min'] }),
    }
    if (flags['dry-run']) {
      const plan = await api.call('backup.preview_retention', { body: retention })
      this.print(flags.json, plan, () =>
        renderTable(plan, [
          { header: 'name', value: row => row.name },
          { header: 'action', value: row => (row.kept_as ? 'keep' : 'delete') },
          { header: 'reason', value: row => row.kept_as ?? '' },
        ]),
      )
      return this.note('dry run: nothing was changed')
    }
    const fullEvery = flags['full-every']
    const body = {
      ...retention,
      full_every_ms: fullEvery === undefined ? null : parsePositiveDuration(fullEvery),
      decrypt: flags.decrypt,
      limit: parseLimit(flags.limit),
    }
    const job = await api.call('backup.schedule', { body })
    this.print(
      flags.json,
      job,
      () =>
        `backups of ${job.volume} to ${job.target}: every ${formatInterval(every_ms)}, kept for ${formatBackupRetention(retention)}`,
    )
  }
}
