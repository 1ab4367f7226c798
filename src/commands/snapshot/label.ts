import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatSnapshot } from '../../cli/format/snapshots.ts'
import { snapshotSettings } from '../../cli/observed.ts'
import { parseLabelChanges, removeLabelFlag } from '../../cli/parse/driver-flags.ts'

export default class SnapshotLabel extends ShoalCommand {
  /** `shoal volume label VOLUME@NAME` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Set or remove labels of a snapshot'
  static override description =
    'Labels that are not named stay unchanged. Volume drivers find their snapshots by labels, so leave theirs alone.'
  static override examples = [
    '<%= config.bin %> snapshot label db0@monday team=web',
    '<%= config.bin %> snapshot label db0@monday --remove team',
  ]
  static override strict = false
  static override args = {
    snapshot: Args.string({ required: true, description: 'VOLUME@NAME' }),
    label: Args.string({ description: 'KEY=VALUE; may be repeated' }),
  }
  static override flags = removeLabelFlag

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(SnapshotLabel)
    await this.observe(() => snapshotSettings(this.client(flags), [args.snapshot]))
    const snapshot = await this.client(flags).call('snapshot.label', {
      params: { name: args.snapshot },
      body: { labels: parseLabelChanges(argv.slice(1) as string[], flags.remove) },
    })
    this.print(flags.json, snapshot, () => formatSnapshot(snapshot))
  }
}
