import { ShoalCommand } from '../../cli/base-command.ts'

export default class ClusterVouch extends ShoalCommand {
  static override summary = 'Declare that this peer was not restored from a snapshot'
  static override description =
    'A peer that has restarted waits until another one confirms that its data is current, because ' +
    'it may be an old image of its machine. If the others stay away, run this command on it, and ' +
    'its volumes continue. Nothing is discarded, and the other peers catch up when they return. ' +
    'The peer must still have a quorum, or win at its tie-breaker.\n\n' +
    'Never run it on a peer that was restored, which would then serve its old data. The ' +
    'declaration ends with the next restart. To make it in advance, set data.never_restored in shoal.toml.'
  static override examples = ['<%= config.bin %> cluster vouch']

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterVouch)
    const vouched = await this.client(flags).call('cluster.vouch')
    this.print(flags.json, vouched, () => `vouched for ${vouched.peer}`)
    this.note('next, check whether it needs anything else to continue: shoal status')
  }
}
