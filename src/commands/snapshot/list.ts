import { Args, Flags } from '@oclif/core'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { snapshotColumns } from '../../cli/format/snapshots.ts'

export default class SnapshotList extends ShoalCommand {
  static override summary = 'List snapshots'
  static override description =
    'WRITTEN is the data that was written between the previous snapshot and this one. FREES is ' +
    'the data that only this snapshot holds, and that its deletion would free. Deleting several ' +
    'can free more than their sum, which shoal snapshot delete --dry-run shows. Sizes are ' +
    'without redundancy. CLONES are the volumes that depend on the snapshot.'
  static override examples = [
    '<%= config.bin %> snapshot list',
    '<%= config.bin %> snapshot list db0 -o name',
  ]
  static override args = {
    volume: Args.string({ description: 'list only the snapshots of this volume' }),
  }
  static override flags = {
    ...listFlags,
    label: Flags.string({
      description: 'list only snapshots with this label; may be repeated',
      helpValue: 'KEY[=VALUE]',
      multiple: true,
      multipleNonGreedy: true,
    }),
    all: Flags.boolean({ description: 'include deleted snapshots that clones still depend on' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotList)
    const query = {
      ...(args.volume !== undefined && { volume: args.volume }),
      ...(flags.all && { all: true }),
      label: flags.label,
    }
    const snapshots = await this.client(flags).call('snapshot.list', { query })
    const options = this.listOptions(flags)
    const columns = snapshotColumns(options.isExact)
    this.print(false, snapshots, () => renderList(snapshots, columns, one => one.name, options))
  }
}
