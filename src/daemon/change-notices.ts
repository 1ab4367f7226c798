// Passes the data process's notices of changes on to the loops of the control process. Most loops read
// every volume, so a burst of changes of volumes must not wake them for each.
import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { DataEvent } from '../data/protocol.ts'
import type { PeerState } from './peer-state.ts'

/**
 * The interval at which further changes of a burst are passed on. The first change is passed on at
 * once.
 */
const burstGapMs = 250

/**
 * The parameters of the pause between two reactions to cluster changes: `msPerPeer` for each other
 * peer beyond the first `peersFree`, up to `msMax`.
 */
const wakeGap = { peersFree: 8, msPerPeer: 100, msMax: 4_000 }

/** Wakes the loops after each change. A large cluster changes often, so its followers batch that. */
export function wakeOnChanges(loops: Loops, peer: PeerState, isLeader: () => boolean): void {
  const gapMs = () =>
    Math.min((peer.presences.size - wakeGap.peersFree) * wakeGap.msPerPeer, wakeGap.msMax)
  const pass = () => {
    loops.wake()
    return Infinity
  }
  const loop = loops.create({ task: 'follow the changes', pass, retryMs: wakeGap.msMax, gapMs })
  peer.onChange(() => {
    if (gapMs() <= 0 || isLeader()) loops.wake()
    else loop.wake()
  })
}

/** Passes changes of volumes, documents and events on, and combines those that come in a burst. */
export class ChangeNotices {
  readonly #cluster: ClusterPort
  readonly #peer: PeerState
  readonly #burst: Loop

  constructor(loops: Loops, cluster: ClusterPort, peer: PeerState) {
    this.#cluster = cluster
    this.#peer = peer
    const pass = () => {
      peer.changed()
      return Infinity
    }
    this.#burst = loops.create({
      task: 'announce the changes',
      pass,
      retryMs: burstGapMs,
      gapMs: burstGapMs,
    })
  }

  /** Handles a change of the state, a head, a store or the sessions. */
  receive({ event, data }: DataEvent): void {
    if (event === 'head.changed') {
      this.#burst.wake()
      return
    }
    this.#cluster.invalidate()
    if (event !== 'state.changed' || data.tables.includes('outline')) this.#peer.changed()
    else if (data.tables.length > 0) this.#burst.wake()
  }
}
