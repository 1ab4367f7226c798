import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class MirrorDelete extends ShoalCommand {
  static override summary = 'Remove this side of a mirror'
  static override description =
    'The other side is not changed: delete it there. The volumes of a secondary become ' +
    'ordinary ones, at the newest complete recovery point. If the first copy never completed, ' +
    'they are deleted.'
  static override examples = ['<%= config.bin %> mirror delete shop --confirm shop']
  static override args = mirrorArgs
  static override flags = { ...confirmFlags, ...ifExistsFlag }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorDelete)
    const api = this.client(flags)
    const { name } = args
    const { role, last_point, volumes } = await api.call('mirror.show', { params: args })
    const also =
      role === 'secondary' && !last_point
        ? `, and delete the incomplete copies ${abbreviate(volumes)}`
        : ''
    await this.confirmDestructive(`end mirror ${name}${also}`, name, flags)
    await api.call('mirror.delete', { params: args })
    this.print(flags.json, { deleted: name, changed: true }, () => `deleted mirror ${name}`)
  }
}
