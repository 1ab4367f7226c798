import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { peerColumns } from '../../cli/format/resources.ts'

export default class PeerList extends ShoalCommand {
  static override summary = 'List peers'
  static override description =
    'CHANGE is the number of the newest change of the cluster state that a peer has applied. VIA ' +
    'shows how it learned of that change: by raft as a voter, by gossip, or by a poll, which ' +
    'fills a gap. DELAY is the time that the change took from the leader. The three are empty ' +
    'for a peer that does not reply within a second.'
  static override examples = ['<%= config.bin %> peer list', '<%= config.bin %> peer list -o wide']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(PeerList)
    const peers = await this.client(flags).call('peer.list', { query: { changes: true } })
    const options = this.listOptions(flags)
    this.print(false, peers, () => renderList(peers, peerColumns, peer => peer.name, options))
  }
}
