// Reports the requests that have waited long, each with what holds it and the way out, and the hosts whose
// next write would be held (docs/internals/clients.md). The data process determines the reasons.

import type { Finding } from '../../../common/finding.ts'
import type { Hold } from '../../../data/protocol.ts'
import type { ClusterState } from '../../../data/state.ts'
import {
  barredHosts,
  type HeldVolume,
  heldRequests,
} from '../../../state/documents/flagged-clients.ts'
import { tlsExports } from '../../../state/exports/tls-exports.ts'
import { volumeWithId } from '../../../state/lookups.ts'

const namedMax = 20

type Cause = Hold | { type: 'restore' }

/**
 * Returns one finding for each peer and reason. `own` are the volumes of the peer `self`. The last report
 * of another peer that is down is obsolete.
 */
export function heldRequestFindings(
  state: ClusterState,
  self: number | null,
  own: readonly HeldVolume[],
): Finding[] {
  const published = heldRequests.all(state)
  return state.peers.flatMap(peer => {
    const reported = peer.state === 'down' ? [] : (published.get(`${peer.id}`) ?? [])
    const all = peer.id === self ? own : reported
    const byHold = Map.groupBy(all, one => JSON.stringify(causeOf(state, one)))
    return [...byHold.values()].flatMap((held): Finding[] => {
      const names = held.flatMap(one => volumeWithId(state, one.volume)?.name ?? []).sort()
      if (names.length === 0) return []
      const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : ''
      const [reason, next] = explain(causeOf(state, held[0]!), peer.name, names[0]!)
      const subject = `${names.slice(0, namedMax).join(', ')}${more} on ${peer.name}`
      const message = `requests to ${subject} have waited for more than 10 s: ${reason}`
      return [{ health: 'warn', code: 'requests_held', message, next }]
    })
  })
}

/** The data process cannot tell a request that waits for a restore from one that waits for its replicas. */
function causeOf(state: ClusterState, { volume, hold }: HeldVolume): Cause {
  const isWanted = Boolean(volumeWithId(state, volume)?.fill?.wanted.length)
  return isWanted && ['head', 'replicas'].includes(hold.type) ? { type: 'restore' } : hold
}

/** Returns the reason and the way out in words. */
function explain(hold: Cause, peer: string, volume: string): [reason: string, next: string] {
  switch (hold.type) {
    case 'restore':
      return [
        'they need ranges that the restore has not fetched from its backup yet',
        'check the restore and its target: shoal backup status',
      ]
    case 'writer':
      return [
        `a client on host ${hold.host} wants to write, and another on host ${hold.rival} has not closed the export`,
        `stop one of the two; if the one on ${hold.rival} is gone already: ${confirmation(hold.rival)}`,
      ]
    case 'process':
      return [
        `a client on host ${hold.host} wants to write, and process ${hold.pid} on ${peer} is the writer`,
        'stop one of the two',
      ]
    case 'barred':
      return [
        `a client on host ${hold.host} wants to write, and may be one that has lost the right to`,
        `stop the old clients on ${hold.host}, and then: ${confirmation(hold.host)}`,
      ]
    case 'record':
      return [
        `the cluster has yet to record host ${hold.host} as the writer, which needs a majority of the voters`,
        `start the voters that are down, or reconnect ${peer} to them: shoal peer list`,
      ]
    case 'predecessor':
      return [
        'the last writes of a client that has disconnected must end first',
        `check that the volume can serve I/O: shoal volume show ${volume}`,
      ]
    case 'limit':
      return [
        'the clients send more than the limits of the volume, its policy or its project allow',
        `raise the limit, or let the clients send less at once; to see it: shoal volume show ${volume}`,
      ]
    case 'head':
      return [
        'the volume has no head, or that does not answer',
        `check the voters, the head's peer and its link to ${peer}: shoal volume show ${volume}`,
      ]
    case 'replicas':
      return [
        'the replicas do not answer, or too few are in sync',
        'bring back the disks that are down or slow: shoal disk list',
      ]
  }
}

/** Returns one finding for each host that is barred from exports which still admit it. */
export function barredHostFindings(state: ClusterState): Finding[] {
  const barred = barredHosts.all(state)
  if (barred.size === 0) return []
  const bars = tlsExports(state).flatMap(one =>
    one.endpoint.access
      .filter(({ host, read_only }) => !read_only && barred.get(`${one.volume}`)?.includes(host))
      .map(({ host }) => ({ host, name: volumeWithId(state, one.volume)?.name ?? one.volume })),
  )
  return [...Map.groupBy(bars, one => one.host)].map(([host, own]) => {
    const names = own.map(one => one.name)
    const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : ''
    return {
      health: 'warn',
      code: 'host_barred',
      message:
        `host ${host} may still run a client that has lost the right to write to ${names.slice(0, namedMax).join(', ')}${more}, ` +
        'so a new client there cannot write',
      next: `restart that host or stop its old clients, and then: ${confirmation(host)}`,
    }
  })
}

function confirmation(host: string): string {
  return `shoal host set ${host} --restarted`
}
