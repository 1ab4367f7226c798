import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatSnapshot } from '../../cli/format/snapshots.ts'

export default class SnapshotShow extends ShoalCommand {
  /** `shoal snapshot list VOLUME@NAME` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Show a snapshot'
  static override examples = ['<%= config.bin %> snapshot show db0@before-upgrade']
  static override args = { snapshot: Args.string({ required: true, description: 'VOLUME@NAME' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotShow)
    const params = { name: args.snapshot }
    const snapshot = await this.client(flags).call('snapshot.show', { params })
    this.print(flags.json, snapshot, () => formatSnapshot(snapshot))
  }
}
