// Peers: listed, shown, removed.
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { setDisk, updatePeer } from '../../data/command.ts'
import { releaseAdvice } from '../../data/held-elsewhere.ts'
import { countReplicas } from '../../data/holdings.ts'
import {
  availableDisks,
  availableDisksWithout,
  lastReplicaAdvice,
  type Observations,
} from '../../data/presence.ts'
import type { ClusterState, PeerRecord } from '../../data/state.ts'
import { type PeerView, type PresenceOf, peerView } from '../views.ts'
import { okToStop, type StopCheck } from './stop-check.ts'
import { canVote } from './voters.ts'

/** What leaves with a set of disks; asked of the disk service, which this room may not import. */
export type RemovalAssessor = (
  state: ClusterState,
  disks: ReadonlySet<number>,
  there: ReadonlySet<number>,
) => { lost: number; degraded: number; stuck: number }

export interface PeersInit {
  assessRemoval: RemovalAssessor
  presenceOf: PresenceOf
  seen: () => Promise<Observations>
  nowMs: () => number
}

export interface RemovalOptions {
  /** With its data on it: the copies are made anew elsewhere. */
  force: boolean
  /** Although not all of them can be. */
  allow_degraded: boolean
}

export class Peers {
  readonly #cluster: ClusterPort
  readonly #init: PeersInit

  constructor(cluster: ClusterPort, init: PeersInit) {
    this.#cluster = cluster
    this.#init = init
  }

  async list(): Promise<PeerView[]> {
    const state = await this.#cluster.state()
    const held = countReplicas(state)
    return state.peers.map(peer => peerView(state, peer, this.#init.presenceOf(peer.id), held))
  }

  async show(name: string): Promise<PeerView> {
    const state = await this.#cluster.state()
    return this.#view(state, findPeer(state, name))
  }

  /** Takes the peer and its disks out; it is forgotten once nothing rests on it. */
  async remove(name: string, how: RemovalOptions): Promise<PeerView> {
    const { state, peer, disks } = await this.#removable(name, how)
    for (const disk of disks) {
      await this.#cluster.propose(setDisk(disk.id, { state: 'out' }))
    }
    await this.#cluster.propose(updatePeer(peer.id, { state: 'out' }))
    return this.#view(state, { ...peer, state: 'out' })
  }

  /** Refused as the removal itself would be; nothing is changed. */
  async checkRemoval(name: string, how: RemovalOptions): Promise<null> {
    await this.#removable(name, how)
    return null
  }

  async #removable(name: string, how: RemovalOptions) {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    const peer = findPeer(state, name)
    refuseVoter(state, peer)
    refuseHolder(state, peer)
    const disks = state.disks.filter(disk => disk.peer === peer.id)
    const ids = new Set(disks.map(disk => disk.id))
    const there = availableDisks(state, seen)
    const isServing = disks.every(disk => there.has(disk.id))
    const left = availableDisksWithout(ids, state, seen)
    refuseLoss(peer, isServing, this.#init.assessRemoval(state, ids, left), how)
    return { state, peer, disks }
  }

  /** Until then nothing is made anew because of it. 0: not any more. */
  async maintenance(name: string, forMs: number): Promise<PeerView> {
    const state = await this.#cluster.state()
    const peer = findPeer(state, name)
    const maintenance_until_ms = forMs === 0 ? 0 : this.#init.nowMs() + forMs
    await this.#cluster.propose(updatePeer(peer.id, { maintenance_until_ms }))
    return this.#view(state, { ...peer, maintenance_until_ms })
  }

  async okToStop(name: string): Promise<StopCheck> {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    return okToStop(state, findPeer(state, name), seen)
  }

  #view(state: ClusterState, peer: PeerRecord): PeerView {
    return peerView(state, peer, this.#init.presenceOf(peer.id))
  }
}

/** Nothing is lost and nothing stays short of copies unless that was accepted. */
function refuseLoss(
  peer: PeerRecord,
  isServing: boolean,
  loss: ReturnType<RemovalAssessor>,
  how: RemovalOptions,
): void {
  if (loss.lost > 0) {
    throw new ShoalError('would_lose_data', `peer ${peer.name} holds the last copy of data`, {
      why: `${loss.lost} placement groups have no other copy that is in sync`,
      // As long as it serves, others can copy from it.
      next: isServing ? `let it be left first: shoal peer drain ${peer.name}` : lastReplicaAdvice,
      data: { ...loss },
    })
  }
  if (loss.stuck > 0 && !how.allow_degraded) {
    throw new ShoalError('would_lose_data', `without ${peer.name} there are too few copies`, {
      why: `${loss.stuck} placement groups would stay short of copies`,
      next: `add disks elsewhere first, or accept it: shoal peer remove ${peer.name} --allow-degraded`,
      data: { ...loss },
    })
  }
  if (loss.degraded > 0 && !how.force && !how.allow_degraded) {
    throw new ShoalError('busy', `peer ${peer.name} holds data`, {
      why: `${loss.degraded} placement groups have a copy there`,
      next:
        `let it be left first: shoal peer drain ${peer.name}; ` +
        `or have the copies made anew: shoal peer remove ${peer.name} --force`,
      data: { ...loss },
    })
  }
}

export function findPeer(state: ClusterState, name: string): PeerRecord {
  const peer = state.peers.find(one => one.name === name)
  if (peer) return peer
  throw new ShoalError('not_found', `there is no peer named ${name}`, {
    next: 'shoal peer list names them all',
  })
}

/** A voter that goes is replaced first, by itself; the last one that can vote stays. */
function refuseVoter(state: ClusterState, peer: PeerRecord): void {
  const others = state.peers.filter(one => one.id !== peer.id && canVote(state, one))
  if (!state.voters.includes(peer.id) || others.some(one => one.state === 'in')) return
  throw new ShoalError('conflict', `${peer.name} cannot be removed: nobody else could decide`, {
    why: 'it votes, and no other peer that could is there',
    next: 'let another peer join first: shoal cluster token',
  })
}

function refuseHolder(state: ClusterState, peer: PeerRecord): void {
  const held = state.volumes.filter(volume => volume.attachment?.peer === peer.id)
  if (held.length === 0) return
  throw new ShoalError('busy', `${peer.name} has volumes attached`, {
    why: held.map(volume => volume.name).join(', '),
    next: releaseAdvice(state, held[0]!),
    data: { volumes: held.map(volume => volume.name) },
  })
}
