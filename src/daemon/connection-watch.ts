// Reports the exports of this peer that accept no new client: those whose connections a program has used
// up, and those whose socket could not be opened.

import { access } from 'node:fs/promises'
import { isOutage } from '../common/errors.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { ServedDevice } from '../data/protocol.ts'
import { socketOf } from '../state/exports/tls-exports.ts'
import type { PeerState } from './peer-state.ts'

const checkMs = 10_000
/** `VOLUME_CLIENTS_MAX` of the data process (fronts/stream.rs). */
const volumeClientsMax = 256

/** Checks this peer's exports, and keeps the result of its last check. */
export class ConnectionWatch {
  readonly #cluster: ClusterPort
  readonly #peer: Pick<PeerState, 'peerId'>
  #findings: MachineFinding[] = []
  /** The sockets that were missing at the last check. */
  #missing = new Set<string>()

  constructor(cluster: ClusterPort, peer: Pick<PeerState, 'peerId'>) {
    this.#cluster = cluster
    this.#peer = peer
  }

  start(loops: Loops): Loop {
    return loops.repeat('check the sockets of the exports', checkMs, () => this.check())
  }

  findings(): MachineFinding[] {
    return this.#findings
  }

  async check(): Promise<void> {
    const served = await this.#cluster.data.request('device.list', {}).catch(thrown => {
      // The connections have ended with the data process.
      if (isOutage(thrown)) return []
      throw thrown
    })
    const names = new Map(
      served.filter(one => one.exported).map(one => [one.volume_id, one.volume]),
    )
    const { exports = [] } = names.size > 0 ? await this.#cluster.state() : {}
    const own = exports.filter(one => one.peer === this.#peer.peerId && names.has(one.volume))
    const exported = new Set(own.map(one => one.volume))
    const full = served.filter(
      one => exported.has(one.volume_id) && one.clients >= volumeClientsMax,
    )
    const sockets = new Map(own.map(one => [socketOf(one), names.get(one.volume)!]))
    const missing = new Set<string>()
    for (const path of sockets.keys())
      if (path !== null) await access(path).catch(() => missing.add(path))
    // The socket of a new export may be about to open.
    const failed = [...missing].filter(path => this.#missing.has(path))
    this.#missing = missing
    this.#findings = [
      ...full.map(fullFinding),
      ...failed.map(path => socketFinding(sockets.get(path)!, path)),
    ]
  }
}

function fullFinding({ volume, clients }: ServedDevice): MachineFinding {
  return {
    health: 'error',
    code: 'connections_refused',
    message: `${volume} has ${clients} connections, so new clients of its export are refused`,
    next: `stop the program that holds them: shoal export show ${volume}`,
  }
}

function socketFinding(volume: string, path: string): MachineFinding {
  return {
    health: 'error',
    code: 'listen_failed',
    message: `no client can connect to ${volume}, because its socket ${path} is missing`,
    next: 'check log/data.log in the peer directory; if the socket was deleted, restart shoal',
  }
}
