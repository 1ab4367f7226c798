import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'

export default class PeerMaintenance extends ShoalCommand {
  static override summary = 'Start or end planned maintenance of a peer'
  static override description =
    "During maintenance, the peer's data is not rebuilt elsewhere and the peer is not " +
    'replaced as a voter. After starting maintenance, stop the daemon with SIGTERM. It shuts ' +
    'down cleanly, so other peers do not wait for it.'
  static override examples = [
    '<%= config.bin %> peer maintenance p2 on --for 30m',
    '<%= config.bin %> peer maintenance p2 off',
  ]
  static override args = {
    peer: Args.string({ required: true, description: 'peer name' }),
    switch: Args.string({ required: true, description: 'on or off', options: ['on', 'off'] }),
  }
  static override flags = {
    for: Flags.string({
      description: 'duration of the maintenance',
      default: defaults.maintenance,
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerMaintenance)
    const for_ms = args.switch === 'on' ? parseDuration(flags.for) : 0
    const params = { name: args.peer }
    const peer = await this.client(flags).call('peer.maintenance', { params, body: { for_ms } })
    this.print(flags.json, peer, () =>
      peer.maintenance_until === null
        ? `${peer.name} is not in maintenance`
        : `${peer.name} is in maintenance until ${peer.maintenance_until}`,
    )
  }
}
