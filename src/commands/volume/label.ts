import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatVolume } from '../../cli/format/resources.ts'
import { formatSnapshot } from '../../cli/format/snapshots.ts'
import { parseLabelChanges, removeLabelFlag } from '../../cli/parse/driver-flags.ts'
import { isSnapshotName } from '../../common/names.ts'

export default class VolumeLabel extends ShoalCommand {
  static override summary = 'Set or remove labels of a volume or a snapshot'
  static override description =
    'Labels that are not named stay unchanged. Volume drivers find their volumes by labels, so leave theirs alone.'
  static override examples = [
    '<%= config.bin %> volume label db0 team=web',
    '<%= config.bin %> volume label db0 --remove team',
  ]
  static override args = {
    name: Args.string({
      required: true,
      description: 'volume name, or VOLUME@NAME for a snapshot',
    }),
    label: Args.string({ multiple: true, description: 'KEY=VALUE; may be repeated' }),
  }
  static override flags = removeLabelFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeLabel)
    const api = this.client(flags)
    const labels = parseLabelChanges(args.label ?? [], flags.remove)
    const input = { params: { name: args.name }, body: { labels } }
    if (isSnapshotName(args.name)) {
      this.reportChange()
      const snapshot = await api.call('snapshot.label', input)
      return this.print(flags.json, snapshot, () => formatSnapshot(snapshot))
    }
    this.reportChange()
    const volume = await api.call('volume.label', input)
    this.print(flags.json, volume, () => formatVolume(volume))
  }
}
