import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followJob } from '../../cli/follow-job.ts'
import { decryptFlag } from '../../cli/parse/encryption-flags.ts'
import { limitFlag, parseLimit, targetFlag } from '../../cli/parse/site-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class BackupCreate extends ShoalCommand {
  static override summary = 'Back a volume up now'
  static override description =
    'The cluster takes a snapshot, and uploads what has changed since the previous backup to ' +
    'this target. It keeps that snapshot as the base of the next one. The backup continues in ' +
    'the background, and resumes after any failure.'
  static override examples = ['<%= config.bin %> backup create db0 --to offsite --wait']
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    decrypt: decryptFlag,
    to: targetFlag,
    full: Flags.boolean({
      description: 'upload all data, as the start of a new chain',
      default: false,
    }),
    limit: limitFlag,
    wait: Flags.boolean({
      char: 'w',
      description: 'wait until the backup is complete',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupCreate)
    const api = this.client(flags)
    const { volume } = args
    const asked = await api.call('backup.create', {
      body: {
        volume,
        target: flags.to,
        full: flags.full,
        decrypt: flags.decrypt,
        limit: parseLimit(flags.limit),
      },
    })
    if (!flags.wait)
      return this.print(flags.json, asked, () => `backing up ${volume}: shoal backup status`)
    const read = async () =>
      (await api.call('backup.status')).backups.find(
        one => one.volume === volume && one.target === flags.to,
      )
    const job = await followJob(
      flags.json ? null : `backup of ${volume}`,
      read,
      one => one?.state !== 'running' && one?.state !== 'failed',
    )
    if (!job?.last || job.last.snapshot === asked.last?.snapshot)
      throw new ShoalError('conflict', `the backup of ${volume} was cancelled`, {
        next: 'shoal backup status',
      })
    this.print(flags.json, job, () => `created backup ${flags.to}/${volume}@${job.last!.snapshot}`)
  }
}
