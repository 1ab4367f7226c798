import { Flags } from '@oclif/core'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { parseNames } from '../../cli/parse/lists.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'

export default class DiskSet extends ChangeCommand {
  static override summary = 'Set the weight, labels or reserve of a disk'
  static override description =
    'A disk receives data in proportion to its weight, which is initially its size in GiB. A ' +
    'weight of 0 moves all data off the disk, like a drain. Policies can select disks by ' +
    'label. The reserve is capacity that placement does not use.'
  static override examples = [
    '<%= config.bin %> disk set 3 --weight 500 --dry-run',
    '<%= config.bin %> disk set 3 --labels fast,new',
    '<%= config.bin %> disk set 3 --reserve 200GiB',
    "<%= config.bin %> disk set 3 --labels ''",
  ]
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = {
    ...changeFlags,
    weight: Flags.integer({ description: 'relative share of the data', min: 0, max: 2 ** 31 }),
    labels: Flags.string({
      description: 'comma-separated labels; an empty list clears them',
      helpValue: 'LABELS',
    }),
    reserve: Flags.string({
      description: 'capacity to keep free, such as 100GiB; 0 for none',
      helpValue: 'SIZE',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskSet)
    if ([flags.weight, flags.labels, flags.reserve].every(one => one === undefined))
      throw new ShoalError('usage', 'nothing to set', {
        next: 'add --weight N, --labels NAMES or --reserve SIZE',
      })
    const change = {
      type: 'disk_set' as const,
      disk: args.id,
      weight: flags.weight ?? null,
      labels: flags.labels === undefined ? null : parseNames(flags.labels),
      reserve: flags.reserve === undefined ? null : parseSize(flags.reserve),
    }
    await this.change(change, flags, `updated disk ${args.id}`)
  }
}
