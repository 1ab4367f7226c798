import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'

export default class VolumeDelete extends ShoalCommand {
  static override summary = 'Delete a volume and its data'
  static override description =
    'The snapshots of the volume are deleted with it, so the command is refused while one of them ' +
    'is locked, attached or exported. Clones are not affected: the volume is listed as retained ' +
    'until they are flattened or deleted.'
  static override examples = ['<%= config.bin %> volume delete db0 --yes --confirm db0']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeDelete)
    const api = this.client(flags)
    const params = { name: args.name }
    const { snapshots } = await api.call('volume.show', { params })
    const also =
      snapshots.length > 0 ? `, including its snapshots ${abbreviate(snapshots, 10)}` : ''
    const action = `destroy volume ${args.name} and its data${also}`
    await this.confirmDestructive(action, args.name, flags)
    await api.call('volume.delete', { params })
    this.print(flags.json, { deleted: args.name }, () => `deleted volume ${args.name}`)
  }
}
