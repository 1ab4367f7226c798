import { Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'
import { formatDuration } from '../../common/duration.ts'

export default class MirrorPromote extends ShoalCommand {
  static override summary = 'Make this side the primary'
  static override description =
    'The volumes return to the newest complete recovery point, and can be attached. The ' +
    'direction of the mirror reverses, without a full copy, once this cluster has a remote ' +
    'for the other one.\n\n' +
    'Without --force, the other side must have been demoted. With --force, its later writes ' +
    'are missing here, and it may still accept more: stop its clients if you can. Neither ' +
    'side then overwrites the other until one of them runs "shoal mirror demote --force".'
  static override examples = [
    '<%= config.bin %> mirror promote shop',
    '<%= config.bin %> mirror promote shop --force --confirm shop',
  ]
  static override args = mirrorArgs
  static override flags = {
    ...confirmFlags,
    force: Flags.boolean({
      description: 'promote although the other side has not handed over',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorPromote)
    const api = this.client(flags)
    const { name } = args
    const before = await api.call('mirror.show', { params: args })
    if (flags.force && before.role !== 'primary' && !before.handed_over && before.lag_ms !== null) {
      const loss =
        before.role === 'secondary'
          ? `, without the writes of the last ${formatDuration(before.lag_ms)}`
          : ''
      await this.confirmDestructive(
        `promote mirror ${name} while cluster ${before.partner} may be a primary${loss}`,
        name,
        flags,
      )
    }
    const mirror = await api.call('mirror.promote', { params: args, body: { force: flags.force } })
    this.print(flags.json, mirror, () => `mirror ${name} is now primary`)
    if (!flags.json && mirror.remote === null)
      this.note(
        `next: to mirror back, add cluster ${mirror.partner} as a remote: shoal remote add --help`,
      )
  }
}
