import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { exitCode } from '../../common/exit-code.ts'

export default class PeerOkToStop extends ShoalCommand {
  static override summary = 'Check whether a peer can be stopped without disruption'
  static override description =
    'Exits with status 0 if stopping the peer temporarily would disrupt nothing. Otherwise ' +
    'it lists the reasons and exits with status 5.'
  static override examples = ['<%= config.bin %> peer ok-to-stop p2']
  static override args = { peer: Args.string({ required: true, description: 'peer name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerOkToStop)
    const check = await this.client(flags).call('peer.ok_to_stop', { params: { name: args.peer } })
    this.print(flags.json, check, () =>
      check.ok
        ? `${args.peer} is safe to stop`
        : [`${args.peer} is not safe to stop:`, ...check.reasons].join('\n  '),
    )
    if (!check.ok) process.exitCode = exitCode.conflict
  }
}
