import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class BackupCancel extends ShoalCommand {
  static override summary = 'Abandon the running backup or restore of a volume'
  static override description =
    'A cancelled restore deletes its incomplete volume, or gives an existing one its content ' +
    'back, with the other volumes of its group. Once a client has used one of them, they stay, and ' +
    'fetch only what is used. For a restore that has skipped damaged ranges, the command only dismisses the ' +
    'warning. A schedule stays, and starts its backup again.'
  static override examples = ['<%= config.bin %> backup cancel db0']
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }

  static override flags = {
    to: Flags.string({
      helpValue: 'TARGET',
      description: 'cancel only the backups to this target',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupCancel)
    const result = await this.client(flags).call('backup.cancel', {
      body: { ...args, target: flags.to },
    })
    const texts = {
      backup: `cancelled the backup of ${args.volume}`,
      restore: `cancelled the restore, and deleted ${args.volume}`,
      restore_in_place: `cancelled the restore; ${args.volume} has its earlier content, as has any volume that was being rolled back with it`,
      copying: [
        `${args.volume} or its group has been used, so it stays, and fetches from its backup only what is used`,
        `to complete it: shoal backup restore ${args.volume} --resume; to discard it, delete the volume or roll it back to a snapshot`,
      ].join('\n'),
      notice: `dismissed the warning about ${args.volume}`,
    }
    this.print(flags.json, result, () => texts[result.cancelled])
  }
}
