import { Flags } from '@oclif/core'
import {
  ChangeCommand,
  changeFlags,
  describeRisks,
  driveFlag,
  tryForecast,
} from '../../cli/change-command.ts'
import { describeReplicas } from '../../cli/format/resources.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'
import { disksOnDriveOf } from '../../common/drive-labels.ts'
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
    ...driveFlag,
    force: Flags.boolean({ description: 'remove the disk even if it holds data' }),
    'allow-degraded': Flags.boolean({
      description: 'accept fewer replicas than the policies require',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskRemove)
    const api = this.client(flags)
    this.reportChange()
    const params = { id: args.id }
    const found = await api.call('disk.show', { params })
    const all = flags.drive ? await api.call('disk.list') : [found]
    const removed = disksOnDriveOf(all, all.find(one => one.id === args.id) ?? found)
    const sum = (key: 'groups' | 'only_copies') => removed.reduce((n, one) => n + one[key], 0)
    const held = describeReplicas({ groups: sum('groups'), only_copies: sum('only_copies') })
    const drive = flags.drive ? { drive: true } : {}
    const change = { type: 'disk_state', disk: args.id, state: 'out', ...drive } as const
    const query = { allow_degraded: flags['allow-degraded'], force: flags.force, ...drive }
    // Run the checks first, so that the operator never previews or confirms a refused request.
    await api.call('disk.check_removal', { params, query })
    if (flags['dry-run']) {
      this.note(held)
      return this.preview(change, flags)
    }
    const where = removed.map(one => `disk ${one.id} (${one.path} on ${one.peer})`).join(', ')
    const risks = describeRisks(await tryForecast(api, change).catch(() => null))
    const action = [`permanently remove ${where}`, ...risks, held].join('; ')
    await this.confirmDestructive(action, String(args.id), flags)
    const disk = await api.call('disk.remove', { params, query })
    this.print(flags.json, disk, () =>
      removed.map(one => `disk ${one.id} is out; it will be removed once it is empty`).join('\n'),
    )
    if (flags.json) return
    const erase = removed.map(one => `shoal disk erase ${shellQuote(one.path)}`).join('; ')
    this.note(`its data remains on it; to erase that, on ${found.peer}: ${erase}`)
  }
}
