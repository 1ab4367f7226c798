import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { ifExistsFlag } from '../../../cli/repeatable.ts'

export default class BackupTargetRemove extends ShoalCommand {
  static override summary = 'Forget a backup target, and leave its backups'
  static override description =
    'The command is refused while a schedule, a backup or a restore uses the target. The ' +
    'cluster forgets its credentials and its key, so an encrypted target needs a confirmation.'
  static override examples = ['<%= config.bin %> backup target remove offsite --confirm offsite']
  static override args = {
    name: Args.string({ required: true, description: 'name of the target' }),
  }
  static override flags = { ...confirmFlags, ...ifExistsFlag }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupTargetRemove)
    const api = this.client(flags)
    const { name } = args
    const target = (await api.call('backup_target.list')).find(one => one.name === name)
    if (target?.encrypted) {
      const action = `forget the key of backup target ${name}, without which its backups cannot be restored`
      await this.confirmDestructive(action, name, flags)
    }
    await api.call('backup_target.remove', { params: { name } })
    this.print(flags.json, { removed: name, changed: true }, () => `removed backup target ${name}`)
  }
}
