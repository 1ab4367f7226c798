import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { followMirror } from '../../cli/follow-job.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorResync extends ShoalCommand {
  static override summary = 'Let this side yield to the other primary'
  static override description =
    'Use it after a forced promotion, on the side whose changes are to be set aside. The ' +
    'volumes must be detached. What was written here since the last common point is kept in ' +
    'snapshots named diverged-TIME, which never expire. This side then becomes the secondary, ' +
    'and receives only the differences.'
  static override examples = ['<%= config.bin %> mirror resync shop --confirm shop']
  static override args = mirrorArgs
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorResync)
    const api = this.client(flags)
    const { name } = args
    const { state, partner } = await api.call('mirror.show', { params: args })
    if (state === 'diverged')
      await this.confirmDestructive(
        `set aside the changes of mirror ${name} in this cluster, and follow cluster ${partner}`,
        name,
        flags,
      )
    await api.call('mirror.resync', { params: args })
    const mirror = await followMirror(api, name, flags.json, one => one.role !== 'yielding')
    this.print(flags.json, mirror, () => `mirror ${name} is now ${mirror.role}`)
    if (!flags.json)
      this.note(
        `any diverged data is in the snapshots named diverged-TIME: shoal snapshot list ${mirror.volumes[0]}`,
      )
  }
}
