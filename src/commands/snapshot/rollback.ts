import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { parseSnapshotName } from '../../common/names.ts'

export default class SnapshotRollback extends ShoalCommand {
  static override summary = 'Return a volume to the content of one of its snapshots'
  static override description =
    'The volume must be detached. The data that no snapshot holds is lost; to keep it, take a ' +
    'snapshot first. All snapshots stay, including the later ones, and the volume keeps its size.'
  static override examples = [
    '<%= config.bin %> snapshot rollback db0@before-upgrade --confirm db0',
  ]
  static override args = { snapshot: Args.string({ required: true, description: 'VOLUME@NAME' }) }
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotRollback)
    const api = this.client(flags)
    const name = args.snapshot
    const { volume } = parseSnapshotName(name)
    const roll = (dry_run: boolean) =>
      api.call('snapshot.rollback', { params: { name }, body: { dry_run } })
    await roll(true)
    const action = `replace the current data of volume ${volume} with that of ${name}`
    await this.confirmDestructive(action, volume, flags)
    await roll(false)
    this.print(flags.json, { volume, snapshot: name }, () => `rolled ${volume} back to ${name}`)
  }
}
