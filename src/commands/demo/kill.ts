import { DemoCommand, peerArgs } from '../../cli/demo-command.ts'

export default class DemoKill extends DemoCommand {
  static override summary = 'Kill the processes of a demo peer to simulate a power failure'
  static override examples = ['<%= config.bin %> demo kill p2']
  static override args = peerArgs

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DemoKill)
    await this.controlPeer(flags, args.peer, 'kill')
  }
}
