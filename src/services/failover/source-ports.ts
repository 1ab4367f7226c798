// Closes the unprivileged source ports of the NFS shares of release 1.0, which accepted any port. Clients on
// macOS or behind NAT need those ports, so the serving peer first watches for such a client.
import { parseHostPort } from '../../common/host-port.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { isOnlyOpened } from '../../data/level.ts'
import type { ClusterState } from '../../data/state.ts'
import { type Share, sharesOf } from '../../state/exports/shares.ts'
import { updateCommand } from './changes.ts'

/** How long no such client must have been seen. It covers the machines that are used once a week. */
export const quietMs = 8 * 24 * 3_600_000
/** How often the connections are listed. */
export const sourcePortCheckMs = 10_000
const privilegedPortMax = 1023

/** Returns whether a share accepts any source port although the operator has not chosen that. */
export function hasOpenPorts({ settings: { protocol } }: Share): boolean {
  const { privileged_ports, is_any_port_chosen } = protocol.share
  return protocol.kind === 'nfs' && !privileged_ports && !is_any_port_chosen
}

/** Watches the clients of the shares that this peer serves. A move or a restart begins the time again. */
export class SourcePortWatch {
  readonly #cluster: ClusterPort
  readonly #clientsOf: (share: Share) => Promise<string[]>
  /** The monotonic time since which a share has had no such client, by its identity. */
  #quietSince = new Map<string, number>()

  /** `clientsOf` returns the `ADDRESS:PORT` of each connection to a share. */
  constructor(cluster: ClusterPort, clientsOf: (share: Share) => Promise<string[]>) {
    this.#cluster = cluster
    this.#clientsOf = clientsOf
  }

  /** Runs one check on the peer `self`, and returns whether a share is left to watch. */
  async check(self: number | null, nowMs: number): Promise<boolean> {
    const state = await this.#cluster.state(sourcePortCheckMs)
    const isWatched = (share: Share) =>
      hasOpenPorts(share) && share.owner === self && share.settings.is_enabled
    const shares = isOnlyOpened(state) ? [] : sharesOf(state).filter(isWatched)
    const quietSince = new Map<string, number>()
    for (const share of shares) {
      const ports = (await this.#clientsOf(share)).map(one => parseHostPort(one)!.port)
      const isNeeded = ports.some(port => port > privilegedPortMax)
      const since = isNeeded ? nowMs : (this.#quietSince.get(share.identity) ?? nowMs)
      quietSince.set(share.identity, since)
      if (nowMs - since >= quietMs) await this.#cluster.change(now => closing(now, share.identity))
    }
    this.#quietSince = quietSince
    return shares.length > 0
  }
}

function closing(state: ClusterState, identity: string) {
  const share = sharesOf(state).find(one => one.identity === identity)
  if (!share || !hasOpenPorts(share)) return []
  const settings = structuredClone(share.settings)
  settings.protocol.share.privileged_ports = true
  const { name } = settings.protocol
  const event = {
    type: 'record_event',
    severity: 'info',
    code: 'share_ports_closed',
    subject: `volume ${share.volume}`,
    message: `share ${name} now requires privileged source ports, because no client has used another for 8 days; to undo that: shoal share set ${name} --no-privileged-ports`,
  } as const
  return [updateCommand(state, share, settings), event]
}
