import { Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import type { ConfirmValues } from '../../cli/confirm.ts'
import { followMirror } from '../../cli/follow-task.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorDemote extends ShoalCommand {
  static override summary = 'Hand the volumes over to the other cluster'
  static override description =
    'This is the first step of a planned switch-over, which loses nothing. The volumes must ' +
    'be detached, and cannot be attached here afterwards. The command sends a last recovery ' +
    'point and waits until it has arrived. Then run "shoal mirror promote" at the other ' +
    'cluster.\n\n' +
    'After a forced promotion, use --force on the side whose changes are to be set aside. What was ' +
    'written here since the last common point is kept in snapshots named diverged-TIME, which never ' +
    'expire. This side then becomes the secondary, and receives only the differences.'
  static override examples = [
    '<%= config.bin %> mirror demote shop',
    '<%= config.bin %> mirror demote shop --force --confirm shop',
  ]
  static override args = mirrorArgs
  static override flags = {
    ...confirmFlags,
    force: Flags.boolean({
      description: 'yield to the other primary, without sending the changes',
    }),
    'no-wait': Flags.boolean({
      description: 'return before the last point has arrived',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorDemote)
    const api = this.client(flags)
    if (flags.force) return this.#yield(api, args.name, flags)
    const begun = await api.call('mirror.demote', { params: args })
    const mirror = flags['no-wait']
      ? begun
      : await followMirror(api, args.name, flags.json, one => one.role !== 'demoting')
    this.print(flags.json, mirror, () => `mirror ${args.name} is now ${mirror.role}`)
    if (!flags.json && mirror.role === 'secondary')
      this.note(`next: at cluster ${mirror.partner}: shoal mirror promote ${args.name}`)
  }

  /**
   * Resolves a conflict between two primaries by making this side the secondary. It asks for a
   * confirmation if this side has changes that the other lacks.
   */
  async #yield(api: ApiClient, name: string, flags: ConfirmValues & { json: boolean }) {
    const params = { name }
    const { state, partner } = await api.call('mirror.show', { params })
    const action = `set aside the changes of mirror ${name} in this cluster, and follow cluster ${partner}`
    if (state === 'diverged') await this.confirmDestructive(action, name, flags)
    await api.call('mirror.resync', { params })
    const mirror = await followMirror(api, name, flags.json, one => one.role !== 'yielding')
    this.print(flags.json, mirror, () => `mirror ${name} is now ${mirror.role}`)
    if (flags.json) return
    this.note(
      `any diverged data is in the snapshots named diverged-TIME: shoal snapshot list ${mirror.volumes[0]}`,
    )
  }
}
