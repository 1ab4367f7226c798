import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { runDirOf } from '../cli/server-address.ts'
import { ShoalError } from '../common/errors.ts'

export default class Detach extends ShoalCommand {
  static override summary = 'Detach a volume from the peer'
  static override description =
    'Refused while the device is in use. With --force the device is taken away from whoever uses ' +
    'it; this works without a daemon too.'
  static override examples = [
    '<%= config.bin %> detach db0',
    '<%= config.bin %> detach db0 --force',
  ]
  static override args = {
    volume: Args.string({ required: true, description: 'its name, or the path of its device' }),
  }
  static override flags = {
    force: Flags.boolean({ description: 'also while it is in use, also with no daemon running' }),
    dir: Flags.string({
      description: 'directory of the peer, where no daemon answers and api.socket lies elsewhere',
      env: 'SHOAL_DIR',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Detach)
    const api = this.client(flags)
    const query = flags.force ? { force: true } : {}
    try {
      await api.call('device.detach', { params: { volume: args.volume }, query })
    } catch (thrown) {
      if (!flags.force || !isWithoutDaemon(thrown)) throw thrown
      const { detachWithoutDaemon } = await import('../ublk/force-detach.ts')
      await detachWithoutDaemon(runDirOf(api.socketPath, flags.dir), args.volume)
    }
    this.show(flags.json, { detached: args.volume }, () => `detached ${args.volume}`)
  }
}

/** No control process, or one that has no data process. */
function isWithoutDaemon(thrown: unknown): boolean {
  return thrown instanceof ShoalError && ['unreachable', 'unavailable'].includes(thrown.code)
}
