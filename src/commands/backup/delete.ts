import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { mayPrompt } from '../../cli/confirm.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { parseBackupName } from '../../cli/parse/site-flags.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class BackupDelete extends ShoalCommand {
  static override summary = 'Delete backups from a target'
  static override description =
    'Deleting a backup also deletes the later ones of its chain, which build on it. Damaged ' +
    'backups can be deleted too. TARGET/VOLUME includes the backups under the former names of the volume.'
  static override examples = [
    '<%= config.bin %> backup delete offsite/db0@backup-20300131-020000-3fa8 --dry-run',
    '<%= config.bin %> backup delete offsite/scratch --confirm scratch',
  ]
  static override args = {
    backup: Args.string({
      required: true,
      description: 'TARGET/VOLUME for all of its backups, or TARGET/VOLUME@SNAPSHOT',
    }),
  }
  static override flags = {
    ...ifExistsFlag,
    ...confirmFlags,
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'list what would be deleted, without changing anything',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupDelete)
    const api = this.client(flags)
    const selector = parseBackupName(args.backup)
    const plan = await api.call('backup.delete', { body: { ...selector, dry_run: true } })
    if (flags['dry-run']) {
      this.print(flags.json, plan, () => plan.deleted.join('\n'))
      return this.note('dry run: nothing was changed')
    }
    const isOfOthers = plan.owners.some(name => name !== selector.volume)
    const owners = isOfOthers ? ` of the volume that is now ${plan.owners.join(', and of ')}` : ''
    await this.confirmDestructive(
      `destroy ${plan.deleted.length} backups${owners}: ${abbreviate(plan.deleted)}`,
      selector.volume,
      flags,
    )
    // A script means the backups that exist now, and a person those that the prompt has listed.
    const accept = mayPrompt(flags) ? plan.plan : undefined
    const result = await api.call('backup.delete', {
      body: { ...selector, dry_run: false, accept },
    })
    this.print(flags.json, { ...result, changed: true }, () =>
      result.deleted.map(name => `deleted ${name}`).join('\n'),
    )
  }
}
