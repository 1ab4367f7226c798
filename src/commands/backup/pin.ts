import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { parseBackupName } from '../../cli/parse/site-flags.ts'

export default class BackupPin extends ShoalCommand {
  static override summary = 'Keep a backup regardless of the retention'
  static override description =
    'Neither a schedule nor "shoal backup delete" deletes a pinned backup, or those that it ' +
    'builds on. The backups of a group are pinned together. The pin is stored in the target, so ' +
    'it also binds other clusters.'
  static override examples = [
    '<%= config.bin %> backup pin offsite/db0@backup-20300131-020000-3fa8',
    '<%= config.bin %> backup pin offsite/db0@backup-20300131-020000-3fa8 --remove',
  ]
  static override args = {
    backup: Args.string({
      required: true,
      description: 'TARGET/VOLUME for its newest backup, or TARGET/VOLUME@SNAPSHOT',
    }),
  }
  static override flags = {
    remove: Flags.boolean({ description: 'remove the pin', default: false }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupPin)
    const body = { ...parseBackupName(args.backup), pinned: !flags.remove }
    const result = await this.client(flags).call('backup.pin', { body })
    const verb = result.pinned ? 'pinned' : 'unpinned'
    const lines = [result.name, ...result.group].map(name => `${verb} ${name}`)
    this.print(flags.json, result, () => lines.join('\n'))
  }
}
