import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followMirror } from '../../cli/follow-task.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorSync extends ShoalCommand {
  static override summary = 'Send a recovery point now'
  static override description = 'The command also ends the pause that follows a failed attempt.'
  static override examples = ['<%= config.bin %> mirror sync shop --wait']
  static override args = mirrorArgs
  static override flags = {
    'new-point': Flags.boolean({
      description: 'give up a point that cannot be sent, such as one with a lost block',
      default: false,
    }),
    wait: Flags.boolean({
      char: 'w',
      description: 'wait until the other side has everything that was written before',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorSync)
    const api = this.client(flags)
    const asked = await api.call(flags['new-point'] ? 'mirror.new_point' : 'mirror.sync', {
      params: args,
    })
    const mirror = flags.wait
      ? await followMirror(api, args.name, flags.json, one => !one.sync_pending)
      : asked
    this.print(flags.json, mirror, () =>
      flags.wait
        ? `mirror ${args.name} has reached ${mirror.last_point?.snapshot}`
        : `mirror ${args.name} is syncing`,
    )
  }
}
