import { Flags } from '@oclif/core'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { orEmpty } from '../../cli/parse/empty-values.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { diskLabelFlag, parseNames } from '../../cli/parse/lists.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'

export default class DiskSet extends ChangeCommand {
  static override summary = 'Set the weight, labels, reserve or class of a disk'
  static override description =
    'A disk receives data in proportion to its weight, which is initially its size in GiB. A ' +
    'weight of 0 moves all data off the disk, like a drain. Policies can select disks by ' +
    'label. The reserve is capacity that placement does not use. --class corrects a class ' +
    'that was detected wrongly, while the disk keeps serving.'
  static override examples = [
    '<%= config.bin %> disk set 3 --weight 500 --dry-run',
    '<%= config.bin %> disk set 3 --label fast,new',
    '<%= config.bin %> disk set 3 --reserve 200GiB',
    '<%= config.bin %> disk set 3 --class ssd',
    "<%= config.bin %> disk set 3 --label ''",
  ]
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = {
    ...changeFlags,
    weight: Flags.integer({ description: 'relative share of the data', min: 0, max: 2 ** 31 }),
    label: orEmpty(diskLabelFlag('the labels of the disk; an empty one clears them')),
    reserve: Flags.string({
      description: 'capacity to keep free, such as 100GiB; 0 for none',
      helpValue: 'SIZE',
    }),
    class: Flags.option({
      description: 'the kind of drive',
      options: ['nvme', 'ssd', 'hdd'] as const,
    })(),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskSet)
    this.reportChange()
    if ([flags.weight, flags.label, flags.reserve, flags.class].every(one => one === undefined))
      throw new ShoalError('usage', 'nothing to set', {
        next: 'add --weight N, --label NAMES, --reserve SIZE or --class CLASS',
      })
    const change = {
      type: 'disk_set' as const,
      disk: args.id,
      weight: flags.weight ?? null,
      labels: flags.label === undefined ? null : parseNames(flags.label.join()),
      reserve: flags.reserve === undefined ? null : parseSize(flags.reserve),
      ...(flags.class !== undefined && { class: flags.class }),
    }
    await this.change(change, flags, `updated disk ${args.id}`)
  }
}
