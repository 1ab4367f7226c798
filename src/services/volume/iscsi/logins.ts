// Reads which hosts may still hold writes for a volume (docs/internals/clients.md, rules C4, C5 and C7). The
// data processes record that. The services for targets and hosts check it, and the operator can clear it.
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { Collection, writesPerCommandMax } from '../../../data/documents.ts'
import type { ClusterState, HostAccess, IscsiTarget } from '../../../data/state.ts'
import { barredHosts } from '../../../state/documents/flagged-clients.ts'
import { targetOf } from '../../../state/exports/iscsi.ts'

/** The initiators that have not logged out. The key is `VOLUME_ID/INITIATOR`. */
const openLogins = new Collection<true>('iscsi-logins')

/** The host that writes to a volume over NBD with TLS. The key is the volume's ID. */
export const nbdWriters = new Collection<string>('nbd-writer')

/** How long a request waits for the gateways to record a logout that has just happened. */
const logoutWaitMs = 3_000

/** The hosts that have not logged out, as the gateways have recorded them. */
export class OpenLogins {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Returns those of the `hosts` that have not logged out of a volume, after a short wait for that. */
  async hosts(volume: number, hosts: readonly string[]): Promise<string[]> {
    let found: string[] = []
    await this.#cluster.until(logoutWaitMs, async () => {
      const state = await this.#cluster.state()
      const isOpen = (initiator: string) => openLogins.get(state, `${volume}/${initiator}`)
      found = state.iscsi.hosts
        .filter(one => hosts.includes(one.name) && one.initiators.some(isOpen))
        .map(one => one.name)
      return found.length === 0 || undefined
    })
    return found
  }

  /**
   * Checks the `hosts` that are about to get access to a volume again.
   * @throws ShoalError `conflict` if one of them has lost its access without logging out.
   */
  async refuse(volume: { id: number; name: string }, hosts: readonly string[]): Promise<void> {
    const [host] = await this.hosts(volume.id, hosts)
    if (host === undefined) return
    throw new ShoalError('conflict', `host ${host} has not logged out of ${volume.name}`, {
      why: 'it may still hold old writes, which would overwrite newer data when it reconnects',
      next: `restart that host or end its sessions, and then: shoal host set ${host} --restarted`,
    })
  }

  /**
   * Forgets the logins of a host to the volumes that it cannot reach at present, that it is the writer
   * of any, and that it is barred from any. A peer on which it still writes records that again. Idempotent.
   */
  async forget(name: string): Promise<void> {
    const batch = (state: ClusterState) => {
      const initiators = state.iscsi.hosts.find(one => one.name === name)?.initiators ?? []
      const isOver = (key: string) => {
        const [, volume, initiator] = /^(\d+)\/(.*)/.exec(key)!
        const hasAccess = targetOf(state, Number(volume))?.access.some(one => one.host === name)
        return initiators.includes(initiator!) && !hasAccess
      }
      const logins = [...openLogins.all(state).keys()].filter(isOver)
      const written = [...nbdWriters.all(state)].filter(([, host]) => host === name)
      const barred = [...barredHosts.all(state)].filter(([, hosts]) => hosts.includes(name))
      const withoutHost = ([volume, hosts]: [string, string[]]) => {
        const others = hosts.filter(host => host !== name)
        return barredHosts.write(
          state,
          volume,
          others.length > 0 ? others : undefined,
          Number(volume),
        )
      }
      return [
        ...barred.map(withoutHost),
        ...logins.map(key => openLogins.write(state, key, undefined)),
        ...written.map(([volume]) => nbdWriters.write(state, volume, undefined)),
      ].slice(0, writesPerCommandMax)
    }
    while (await this.#cluster.change(batch));
  }

  /** Returns whether every host that may write to a target has logged out. */
  async areClosed({ volume, access }: IscsiTarget): Promise<boolean> {
    return (await this.hosts(volume, writersOf(access))).length === 0
  }
}

/** Returns the names of the hosts that may write. */
export function writersOf(access: readonly HostAccess[]): string[] {
  return access.filter(one => !one.read_only).map(one => one.host)
}
