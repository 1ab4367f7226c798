// Passes the secrets of hosts on to the peers that check them: the gateways, and the peers of the host's NVMe
// exports (docs/internals/iscsi.md, rule G16). The cluster state has one sealed copy for each such peer.

import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, HostRecord } from '../../../data/state.ts'
import { nvmeExportsOf } from '../../../state/exports/services.ts'
import { openOwnCopy } from '../../../state/own-copy.ts'

/** The secret of a host, and the one with which a target proves itself to that host. */
export interface HostSecrets {
  secret: string
  mutual_secret: string | null
}

const separator = '\n'

/** Seals and opens the copies of hosts' secrets, on the peer `self`. */
export class SecretCopies {
  readonly #cluster: ClusterPort
  readonly #self: number

  constructor(cluster: ClusterPort, self: number) {
    this.#cluster = cluster
    this.#self = self
  }

  /** Returns the copy of a host's secrets for the peer that has `sealing_key`. */
  seal(sealing_key: string, { secret, mutual_secret }: HostSecrets): Promise<string> {
    const both = mutual_secret === null ? secret : secret + separator + mutual_secret
    return this.#cluster.data.request('secret.seal', { sealing_key, secret: both })
  }

  /** Returns the secrets of a host, or null if this peer has no copy of them. */
  async open(host: HostRecord): Promise<HostSecrets | null> {
    const copy = host.chap?.copies.find(one => one.peer === this.#self)
    if (!copy) return null
    const { secrets } = await this.#cluster.data.request('secret.open', { sealed: [copy.sealed] })
    if (!secrets[0]) return null
    const [secret = '', mutual_secret = null] = secrets[0].split(separator)
    return { secret, mutual_secret }
  }

  /** Gives each peer that lacks a host's secrets its copy, if this peer has one. */
  async spread(state: ClusterState): Promise<void> {
    for (const host of state.iscsi.hosts) {
      const holders = new Set(host.chap?.copies.map(one => one.peer))
      if (!holders.has(this.#self)) continue
      for (const { peer, sealing_key } of verifiersOf(state, host)) {
        const secrets = !holders.has(peer) && (await this.open(host))
        if (!secrets) continue
        const copy = { peer, sealed: await this.seal(sealing_key, secrets) }
        const { name, chap } = host
        await this.#cluster.change(now => {
          const current = now.iscsi.hosts.find(
            one => one.name === name && one.chap?.id === chap!.id,
          )
          const isVerifier =
            current && verifiersOf(now, current).some(one => one.sealing_key === sealing_key)
          return isVerifier ? { type: 'add_host_secrets', name, id: chap!.id, copy } : []
        })
        holders.add(peer)
      }
    }
  }
}

/** Returns whether a host has `secret`. @throws ShoalError `unavailable` if this peer has no copy of it. */
export async function hasSecret(
  { data }: Pick<ClusterPort, 'data'>,
  { chap }: HostRecord,
  secret: string,
): Promise<boolean> {
  return chap !== null && (await openOwnCopy(data, chap.copies)).split(separator)[0] === secret
}

/** Returns the peers that check a host's secret, as far as they have published their keys. */
export function verifiersOf(
  state: ClusterState,
  host: HostRecord,
): { peer: number; sealing_key: string }[] {
  const gateways = state.iscsi.portals.flatMap(({ peer, report }) =>
    report ? { peer, sealing_key: report.sealing_key } : [],
  )
  const exports = nvmeExportsOf(state).filter(one =>
    one.settings.protocol.hosts.includes(host.name),
  )
  return [...gateways, ...exports.flatMap(one => one.reports)]
}
