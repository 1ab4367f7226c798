import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { ifExistsFlag } from '../cli/repeatable.ts'
import { findRunDir } from '../cli/server-address.ts'
import { ShoalError } from '../common/errors.ts'

export default class Detach extends ShoalCommand {
  static override summary = 'Detach a volume from this peer'
  static override description =
    'The command is refused while the device is in use. With --force, the device is removed ' +
    'even if it is in use or no daemon is running.'
  static override examples = [
    '<%= config.bin %> detach db0',
    '<%= config.bin %> detach db0 --force',
  ]
  static override args = {
    volume: Args.string({
      required: true,
      description: 'volume name, VOLUME@SNAPSHOT or device path',
    }),
  }
  static override flags = {
    ...ifExistsFlag,
    force: Flags.boolean({
      description: 'detach even if the device is in use or no daemon is running',
    }),
    dir: Flags.string({
      description: 'peer directory; needed if no daemon is running and api.socket is outside it',
      helpValue: 'PATH',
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
      if (!flags.force || !api.isLocal || !isDaemonDown(thrown)) throw thrown
      const { detachWithoutDaemon } = await import('../ublk/force-detach.ts')
      await detachWithoutDaemon(findRunDir(api.socketPath, flags.dir), args.volume)
    }
    this.print(
      flags.json,
      { detached: args.volume, changed: true },
      () => `detached ${args.volume}`,
    )
  }
}

/** Returns true if the control process, or its data process, is not reachable. */
function isDaemonDown(thrown: unknown): boolean {
  return thrown instanceof ShoalError && ['unreachable', 'unavailable'].includes(thrown.code)
}
