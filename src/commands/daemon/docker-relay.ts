import { once } from 'node:events'
import { resolve } from 'node:path'
import { Flags } from '@oclif/core'
import { jsonFlag, PrintingCommand } from '../../cli/base-command.ts'
import { defaultDir } from '../../cli/server-address.ts'
import { ShoalError } from '../../common/errors.ts'
import { peerPaths } from '../../common/paths.ts'
import { createRelay, relayedSocket } from '../../drivers/docker/relay.ts'

/** The descriptor of the first socket that systemd passes to a service (sd_listen_fds(3)). */
const passedSocket = 3
const waitMs = 40_000

export default class DaemonDockerRelay extends PrintingCommand {
  static override summary = 'Answer Docker and Podman while the daemon starts or is stopped'
  static override description =
    'It passes their calls to the volume plugin of the daemon. While that does not answer, it ' +
    'lists the known volumes and lets other calls wait, so that no container gets an empty local ' +
    'volume instead. systemd runs this command at the first call to shoal-docker.socket.'
  static override examples = ['<%= config.bin %> daemon docker-relay']
  static override baseFlags = { json: jsonFlag }
  static override flags = {
    dir: Flags.string({
      description: 'peer directory',
      helpValue: 'PATH',
      default: defaultDir,
      env: 'SHOAL_DIR',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(DaemonDockerRelay)
    if (process.env.LISTEN_PID !== `${process.pid}`) {
      throw new ShoalError('usage', 'the relay needs its socket from systemd', {
        next: 'systemctl start shoal-docker.socket',
      })
    }
    const filePath = peerPaths(resolve(flags.dir)).dockerFile
    const server = createRelay({ socket: relayedSocket, filePath, waitMs })
    await once(server.listen({ fd: passedSocket }), 'close')
  }
}
