import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followMirror } from '../../cli/follow-job.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorDemote extends ShoalCommand {
  static override summary = 'Hand the volumes over to the other cluster'
  static override description =
    'This is the first step of a planned switch-over, which loses nothing. The volumes must ' +
    'be detached, and cannot be attached here afterwards. The command sends a last recovery ' +
    'point and waits until it has arrived. Then run "shoal mirror promote" at the other ' +
    'cluster.'
  static override examples = ['<%= config.bin %> mirror demote shop']
  static override args = mirrorArgs
  static override flags = {
    'no-wait': Flags.boolean({
      description: 'return before the last point has arrived',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorDemote)
    const api = this.client(flags)
    const begun = await api.call('mirror.demote', { params: args })
    const mirror = flags['no-wait']
      ? begun
      : await followMirror(api, args.name, flags.json, one => one.role !== 'demoting')
    this.print(flags.json, mirror, () => `mirror ${args.name} is now ${mirror.role}`)
    if (!flags.json && mirror.role === 'secondary')
      this.note(`next: at cluster ${mirror.partner}: shoal mirror promote ${args.name}`)
  }
}
