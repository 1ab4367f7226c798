import { Args } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { formatSizeCell, renderList } from '../../cli/format/output.ts'
import { formatLatency } from '../../common/text/figures.ts'
import type { Column } from '../../common/text/table.ts'

type Link = Reply<'network.links'>[number]

export default class PeerLinks extends ShoalCommand {
  static override summary = 'List the network paths between peers'
  static override description =
    'Each peer probes every address of every other peer. Connections are spread over the active ' +
    'paths. A standby path works, but is worse. A recovering one has failed recently, and is used ' +
    'again once it has worked for a while. The state is unknown while no path to the peer answers. ' +
    "An unused path is outside the cluster's networks, or in a subnet that was never reachable."
  static override examples = [
    '<%= config.bin %> peer links',
    '<%= config.bin %> peer links p2 -o wide',
  ]
  static override args = {
    peer: Args.string({ description: 'list only the paths from and to this peer' }),
  }
  static override flags = listFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerLinks)
    const api = this.client(flags)
    const name = args.peer && (await api.call('peer.show', { params: { name: args.peer } })).name
    const all = await api.call('network.links')
    const links = all.filter(link => !name || link.from === name || link.to === name)
    const options = this.listOptions(flags)
    const nameOf = (link: Link) => `${link.from} ${link.to} ${pathOf(link)}`
    this.print(false, links, () => renderList(links, columnsOf(options.isExact), nameOf, options))
  }
}

function pathOf({ remote, relay }: Link): string {
  return remote ?? `via:${relay}`
}

function columnsOf(isExact: boolean): Column<Link>[] {
  return [
    { header: 'from', value: link => link.from },
    { header: 'to', value: link => link.to },
    { header: 'path', value: pathOf },
    { header: 'interface', value: link => link.interface ?? '-' },
    { header: 'source', value: link => link.local ?? '-', isWide: true },
    { header: 'mbit/s', value: link => `${link.speed_mbit ?? '-'}`, align: 'right', isWide: true },
    { header: 'fallback', value: link => (link.is_fallback ? 'yes' : 'no'), isWide: true },
    { header: 'state', value: link => link.state },
    { header: 'rtt', value: link => formatLatency(link.rtt_us), align: 'right' },
    { header: 'loss', value: link => `${(link.loss_ppm / 10_000).toFixed(2)}%`, align: 'right' },
    { header: 'sent', value: link => formatSizeCell(link.sent_bytes, isExact), align: 'right' },
    { header: 'fault', value: link => link.fault ?? '-' },
  ]
}
