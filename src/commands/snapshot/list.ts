import { Args, Flags } from '@oclif/core'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { formatSnapshot, snapshotColumns } from '../../cli/format/snapshots.ts'
import { isSnapshotName } from '../../common/names.ts'

export default class SnapshotList extends ShoalCommand {
  static override summary = 'List snapshots, or show one'
  static override description =
    'WRITTEN is the data that was written between the previous snapshot and this one. FREES is ' +
    'the data that only this snapshot holds, and that its deletion would free. Deleting several ' +
    'can free more than their sum, which shoal snapshot delete --dry-run shows. Sizes are ' +
    'without redundancy. CLONES are the volumes that depend on the snapshot.'
  static override examples = [
    '<%= config.bin %> snapshot list',
    '<%= config.bin %> snapshot list db0 -o name',
    '<%= config.bin %> snapshot list db0@before-upgrade',
  ]
  static override args = {
    volume: Args.string({ description: 'list only those of this volume, or show VOLUME@NAME' }),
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
    if (args.volume !== undefined && isSnapshotName(args.volume)) {
      const one = await this.client(flags).call('snapshot.show', { params: { name: args.volume } })
      return this.print(flags.json || flags.output === 'json', one, () => formatSnapshot(one))
    }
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
