import { resolve } from 'node:path'
import { Flags } from '@oclif/core'
import { jsonFlag, PrintingCommand } from '../../cli/base-command.ts'
import { defaultDir } from '../../cli/server-address.ts'
import { peerPaths } from '../../common/paths.ts'

export default class DaemonRemoveDevices extends PrintingCommand {
  static override summary = 'Remove the devices of a stopped peer at system shutdown'
  static override description =
    'The devices of a stopped peer wait for its next start, and so does every program that ' +
    'reads them. That would block a shutdown. The volumes remain attached, and their devices ' +
    'return when the daemon starts. With systemd, shoal-devices.service runs this command.'
  static override examples = ['<%= config.bin %> daemon remove-devices --force']
  static override baseFlags = { json: jsonFlag }
  static override flags = {
    dir: Flags.string({
      description: 'peer directory',
      helpValue: 'PATH',
      default: defaultDir,
      env: 'SHOAL_DIR',
    }),
    force: Flags.boolean({
      description: 'remove the devices even if systemd does not report a shutdown',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(DaemonRemoveDevices)
    const { removeDevicesOffline } = await import('../../daemon/directory/remove-devices.ts')
    const removed = await removeDevicesOffline(peerPaths(resolve(flags.dir)), flags.force)
    this.print(flags.json, { removed }, () => removed.map(path => `removed ${path}`).join('\n'))
  }
}
