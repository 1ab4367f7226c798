import { Args } from '@oclif/core'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'

export default class PeerUndrain extends ChangeCommand {
  static override summary = 'Cancel the drain of a peer and let it receive data again'
  static override examples = ['<%= config.bin %> peer undrain p3']
  static override args = { peer: Args.string({ required: true, description: 'peer name' }) }
  static override flags = changeFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerUndrain)
    this.reportChange()
    const change = { type: 'peer_state' as const, peer: args.peer, state: 'in' as const }
    await this.change(change, flags, `peer ${args.peer} is in`)
  }
}
