// Reports a rack or a zone in this peer's configuration that the cluster does not use. The configuration
// applies only when a peer joins, so an operator who edits it may rely on a separation that does not exist.
import type { Finding } from '../../../common/finding.ts'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'

/** Returns a notice if the `configured` domains of the peer `self` differ from its own. An empty one is unset. */
export function ignoredDomainFindings(
  state: ClusterState,
  self: number | null,
  configured: PeerRecord['domains'],
): Finding[] {
  const peer = state.peers.find(one => one.id === self)
  if (!peer) return []
  const ignored = (['rack', 'zone'] as const).filter(
    level => configured[level] !== '' && configured[level] !== peer.domains[level],
  )
  if (ignored.length === 0) return []
  const describe = (domains: PeerRecord['domains']) =>
    ignored
      .map(level => (domains[level] ? `${level} ${domains[level]}` : `no ${level}`))
      .join(' and ')
  const domain = ignored.map(level => `${level}=${configured[level]}`).join()
  return [
    {
      health: 'ok',
      code: 'domain_ignored',
      message: `the configuration of ${peer.name} names ${describe(configured)}, but its data is placed for ${describe(peer.domains)}`,
      next: `correct the file, and restart the daemon; or: shoal peer set ${peer.name} --domain ${shellQuote(domain)}`,
    },
  ]
}
