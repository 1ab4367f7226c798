import { Flags } from '@oclif/core'
import { confirmFlags } from '../../cli/base-command.ts'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { describeReplicas } from '../../cli/format/resources.ts'
import { diskSettings } from '../../cli/observed.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'

export default class DiskRemove extends ChangeCommand {
  static override summary = 'Permanently remove a disk from the cluster'
  static override description =
    'The command is refused while the disk holds data; drain it first. With --force, its ' +
    'replicas are rebuilt on other disks, and the disk is deleted from the cluster state ' +
    'once no placement group uses it. A disk that holds the last replica of any data is ' +
    'never removed.'
  static override examples = [
    '<%= config.bin %> disk remove 3 --dry-run --force',
    '<%= config.bin %> disk remove 3 --confirm 3',
  ]
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = {
    ...ifExistsFlag,
    ...changeFlags,
    ...confirmFlags,
    force: Flags.boolean({ description: 'remove the disk even if it holds data' }),
    'allow-degraded': Flags.boolean({
      description: 'accept fewer replicas than the policies require',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskRemove)
    const api = this.client(flags)
    await this.observe(() => diskSettings(api, args.id))
    const params = { id: args.id }
    const found = await api.call('disk.show', { params })
    if (flags['dry-run']) {
      this.note(describeReplicas(found))
      return this.preview({ type: 'disk_state', disk: args.id, state: 'out' }, flags)
    }
    const query = { allow_degraded: flags['allow-degraded'], force: flags.force }
    // Run the checks first, so that the operator never confirms a request that is then refused.
    await api.call('disk.check_removal', { params, query })
    const where = `disk ${args.id} (${found.path} on ${found.peer})`
    const action = `permanently remove ${where}; ${describeReplicas(found)}`
    await this.confirmDestructive(action, String(args.id), flags)
    const disk = await api.call('disk.remove', { params, query })
    this.print(
      flags.json,
      disk,
      () => `disk ${disk.id} is out; it will be removed once it is empty`,
    )
    if (flags.json) return
    const path = shellQuote(found.path)
    this.note(`its data remains on it; to erase that, on ${found.peer}: shoal disk erase ${path}`)
  }
}
