import { ShoalCommand } from '../../cli/base-command.ts'
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'

/** The certificate is created shortly after the cluster. */
const creationMs = 5_000
const pollMs = 100

export default class ClusterCa extends ShoalCommand {
  static override summary = 'Print the CA certificate with which clients verify the remote API'
  static override description =
    'Pass the file to commands with --ca-file, or import it into a browser. It contains no ' +
    'secret, is the same on every peer, and changes only when the cluster is recovered.'
  static override examples = ['ssh p1 <%= config.bin %> cluster ca > ca.pem']

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterCa)
    const api = this.client(flags)
    const remote = await poll(creationMs, pollMs, async () => {
      const shown = await api.call('remote.show')
      return shown.ca === null ? undefined : shown
    })
    if (!remote) {
      throw new ShoalError('not_found', 'the cluster has no CA certificate yet', {
        why: 'the leader creates it once a peer has api.remote enabled',
        next: 'check that the cluster has a leader: shoal status',
      })
    }
    this.print(flags.json, remote, () => remote.ca!.trimEnd())
    if (!flags.json && remote.urls.length > 0)
      this.note(`this peer serves the API at ${remote.urls.join(', ')}`)
  }
}
