// Remembers which initiators have logged in to a volume and not out again (docs/internals/clients.md, rule
// C10). Such a host may be unreachable, and would send its old writes once it has access again. Each
// gateway records what it sees, and the services for targets and hosts read the result.
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { Collection, writesPerCommandMax } from '../../../data/documents.ts'
import type { IscsiLogin } from '../../../data/protocol.ts'
import type { ClusterState, HostAccess, IscsiTarget } from '../../../data/state.ts'
import { portalOf, targetOf } from '../../../state/exports/iscsi.ts'
import { volumeWithId } from '../../../state/lookups.ts'

/** The initiators that have not logged out. The key is the volume's ID. */
const openLogins = new Collection<string[]>('iscsi-logins')

/** How often a gateway records its logins. */
export const recordLoginsMs = 500
/** How long a request waits for the gateways to record a logout that has just happened. */
const logoutWaitMs = 6 * recordLoginsMs
const stateAgeMsMax = 60_000

/** Copies the logins of this peer's gateway into the cluster state. */
export class LoginRecorder {
  readonly #cluster: ClusterPort
  /** What the gateway has reported and the cluster has yet to record, by volume and initiator. */
  readonly #pending = new Map<string, IscsiLogin>()

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Runs one pass on the peer `self`. What it fails to record is kept for the next one. */
  async record(self: number): Promise<void> {
    const before = await this.#cluster.state(stateAgeMsMax)
    if (!portalOf(before, self)) return
    for (const login of await this.#cluster.data.request('iscsi.take_logins', {}))
      this.#pending.set(`${login.volume} ${login.initiator}`, login)
    const logins = [...this.#pending.values()]
    // Most passes find nothing new, and must not cost a round of consensus.
    let isDone = writesFor(await this.#cluster.state(stateAgeMsMax), logins).length === 0
    while (!isDone) {
      const batch = (state: ClusterState) => writesFor(state, logins).slice(0, writesPerCommandMax)
      isDone = !(await this.#cluster.change(batch))
    }
    this.#pending.clear()
  }
}

function writesFor(state: ClusterState, logins: IscsiLogin[]) {
  return [...Map.groupBy(logins, one => one.volume)].flatMap(([volume, changes]) => {
    const old = openLogins.get(state, `${volume}`) ?? []
    const news = changes.filter(one => old.includes(one.initiator) === one.has_logged_out)
    if (news.length === 0 || !volumeWithId(state, volume)) return []
    const open = new Set(old)
    for (const { initiator, has_logged_out } of news)
      if (has_logged_out) open.delete(initiator)
      else open.add(initiator)
    return openLogins.write(state, `${volume}`, open.size > 0 ? [...open] : undefined, volume)
  })
}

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
      const open = openLogins.get(state, `${volume}`) ?? []
      found = state.iscsi.hosts
        .filter(one => hosts.includes(one.name) && one.initiators.some(name => open.includes(name)))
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

  /** Forgets the logins of a host to the volumes that it cannot reach at present. Idempotent. */
  async forget(name: string): Promise<void> {
    const batch = (state: ClusterState) => {
      const initiators = state.iscsi.hosts.find(one => one.name === name)?.initiators ?? []
      const volumes = [...openLogins.all(state).keys()]
        .map(Number)
        .filter(volume => !targetOf(state, volume)?.access.some(one => one.host === name))
      const logouts = volumes.flatMap(volume =>
        initiators.map(initiator => ({ volume, initiator, has_logged_out: true })),
      )
      return writesFor(state, logouts).slice(0, writesPerCommandMax)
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
