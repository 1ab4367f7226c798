import { Flags } from '@oclif/core'
import { jsonFlag, PrintingCommand } from '../../cli/base-command.ts'
import { defaultDir } from '../../cli/server-address.ts'

export default class DaemonRun extends PrintingCommand {
  static override summary = 'Run a peer in the foreground'
  static override description =
    'Serves the API and starts the data process, which handles all I/O. On SIGTERM or ' +
    'Ctrl-C, the daemon completes the requests in flight and exits within 5 seconds. If the ' +
    'daemon is killed, the data process keeps serving I/O and the next daemon reconnects to ' +
    'it. A service manager must therefore not kill the data process; with systemd, set ' +
    'KillMode=process as in systemd/shoal.service.'
  static override examples = [
    '<%= config.bin %> daemon run --dir /var/lib/shoal',
    '<%= config.bin %> daemon run --dir /srv/p2 --name p2 --listen 127.0.0.1:7450',
  ]
  static override baseFlags = {
    json: {
      ...jsonFlag,
      description: 'print a fatal error as JSON; the log is always JSON',
    },
  }
  static override flags = {
    dir: Flags.string({
      description: 'peer directory',
      helpValue: 'PATH',
      default: defaultDir,
      env: 'SHOAL_DIR',
    }),
    config: Flags.string({
      description:
        'configuration file (default: /etc/shoal/shoal.toml; with another --dir, shoal.toml in that)',
      helpValue: 'PATH',
    }),
    name: Flags.string({ description: 'peer name; overrides peer.name', helpValue: 'NAME' }),
    listen: Flags.string({
      description: 'address to listen on for other peers; overrides net.listen',
      helpValue: 'HOST:PORT',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(DaemonRun)
    // Imported lazily, so that other commands do not load the server.
    const { serve } = await import('../../cli/daemon-main.ts')
    await serve(flags)
  }
}
