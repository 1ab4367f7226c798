// Implements the `shoal peer` operations: listing, maintenance windows, the stop check and removal.
// It refuses removals that would lose data or the last voter. The API routes call it.

import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type Command, setDisk, updatePeer } from '../../../data/command.ts'
import {
  availableDisks,
  availableDisksWithout,
  lastReplicaAdvice,
  type Observations,
} from '../../../data/presence.ts'
import {
  attachedOn,
  type ClusterState,
  type GrantRecord,
  isInMaintenance,
  type PeerRecord,
} from '../../../data/state.ts'
import type { Commit } from '../../../data/transaction.ts'
import { releaseAdvice } from '../../../state/exports/held-elsewhere.ts'
import { isStrandedReader, readerRelease } from '../../../state/exports/readers.ts'
import { countReplicas, describeLoss } from '../../../state/holdings.ts'
import { refuseLockedReplicas } from '../../../state/locks.ts'
import { refuseUnverifiedSurvivors } from '../../../state/unverified-survivors.ts'
import { Abilities } from '../abilities.ts'
import { type PeerView, type PresenceOf, peerView } from '../views.ts'
import { replacedSuffix } from './replaced-peers.ts'
import {
  checkWithMaintenance,
  okToMaintain,
  okToRestart,
  okToStop,
  type StopCheck,
  stopAdvice,
} from './stop-check.ts'
import { canVote } from './voters.ts'

/**
 * Counts the PGs that removing `disks` would affect, given the `available` disks. The daemon
 * injects `assessRemoval`, because `src/services/cluster` may not import `src/disk`.
 */
export type RemovalAssessor = (
  state: ClusterState,
  disks: ReadonlySet<number>,
  available: ReadonlySet<number>,
) => { lost: number; lost_coded: number; degraded: number; stuck: number }

/**
 * The longest part of a lost peer's name that is kept. It leaves room for an ID and the suffix
 * within the 63 characters of a name.
 */
const lostStemMax = 36

/** Dependencies of `Peers`. */
export interface PeersInit {
  assessRemoval: RemovalAssessor
  presenceOf: PresenceOf
  versionOf: (peer: PeerRecord) => string | null
  seen: () => Promise<Observations>
}

/** Safety checks that the operator overrides for a removal. */
export interface RemovalOptions {
  /** Remove the peer although it holds data, which is rebuilt. A restricted client is fenced. */
  force: boolean
  /** Remove the peer although some of its replicas cannot be rebuilt. */
  allow_degraded: boolean
}

/** The peer service. Methods that take a name throw `not_found` for an unknown peer. */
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
    const nowMs = await this.#cluster.nowMs()
    const { presenceOf, versionOf } = this.#init
    return state.peers.map(one => ({
      ...peerView(state, one, presenceOf(one.id), held, nowMs),
      version: versionOf(one),
    }))
  }

  /**
   * Lists the peers, each with the newest change of the cluster state that it has applied, if it
   * replies within a second.
   */
  async listWithChanges(): Promise<PeerView[]> {
    const [peers, arrivals] = await Promise.all([
      this.list(),
      this.#cluster.data.request('log.arrivals', {}),
    ])
    const changes = new Map(arrivals.map(({ peer, ...change }) => [peer, change]))
    return peers.map(peer => ({ ...peer, newest_change: changes.get(peer.id) ?? null }))
  }

  async show(name: string): Promise<PeerView> {
    const state = await this.#cluster.state()
    return this.#view(state, findPeer(state, name))
  }

  /**
   * Renames a peer that is down to NAME.lost, so that its reinstalled machine can join as NAME. Returns
   * the name that the record then has. Repeating it succeeds.
   * @throws ShoalError `conflict` if the peer is running.
   */
  async freeName(name: string): Promise<string> {
    return this.#cluster.change(state => {
      const isTaken = (wanted: string) => state.peers.some(one => one.name === wanted)
      const lost = `${name.slice(0, lostStemMax)}${replacedSuffix}`
      if (!isTaken(name) && isTaken(lost)) return { writes: [], reply: () => lost }
      const { id, state: recorded } = findPeer(state, name)
      if (recorded !== 'down' && this.#init.presenceOf(id) !== 'down') {
        throw new ShoalError('conflict', `${name} is running, and keeps its name`, {
          next: 'stop it, and retry once shoal peer list shows it as down',
        })
      }
      const renamed = isTaken(lost) ? `${name.slice(0, lostStemMax)}.${id}${replacedSuffix}` : lost
      return { writes: updatePeer(id, { name: renamed }), reply: () => renamed }
    })
  }

  /** Returns the grants of a restricted client, or undefined for a trusted peer. */
  async grantsOf(name: string): Promise<GrantRecord[] | undefined> {
    return findPeer(await this.#cluster.state(), name).grants ?? undefined
  }

  /**
   * Marks the peer and its disks as `out`. The reconciler deletes them once nothing depends on
   * them. A restricted client first loses its grants, which fences it.
   * @throws ShoalError `would_lose_data` if data or redundancy would be lost; `busy` if the peer
   *   holds data or has volumes attached; `conflict` if no other peer could vote.
   */
  async remove(name: string, options: RemovalOptions): Promise<PeerView> {
    return this.#cluster.change(async () => {
      const { state, peer, disks } = await this.#removable(name, options)
      // A restricted client could otherwise prevent its removal by attaching a volume again.
      const remove = peer.grants?.map(one => one.scope)
      // Only the snapshots of a peer that is down can still be attached. No other peer can take them over.
      const releases: Command[] = remove
        ? [{ type: 'change_grants', peer: peer.id, add: [], remove }]
        : attachedOn(state, peer.id).flatMap(reader => readerRelease(state, reader))
      const departures = disks.map(disk => setDisk(disk.id, { state: 'out' }))
      return {
        writes: [...releases, ...departures, updatePeer(peer.id, { state: 'out' })],
        reply: after => this.#view(after.state, { ...peer, state: 'out' }),
      }
    })
  }

  /** Dry run of `remove`: it throws the same errors but changes nothing. */
  async checkRemoval(name: string, options: RemovalOptions): Promise<null> {
    await this.#removable(name, options)
    return null
  }

  async #removable(name: string, options: RemovalOptions) {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    const peer = findPeer(state, name)
    refuseLastVoter(state, peer)
    refuseUnableVoters(state, peer, seen)
    if (!(peer.grants && options.force)) refuseAttachedVolumes(state, peer)
    const disks = state.disks.filter(disk => disk.peer === peer.id)
    const ids = new Set(disks.map(disk => disk.id))
    const available = availableDisks(state, seen)
    const isServing = disks.every(disk => available.has(disk.id))
    const left = availableDisksWithout(ids, state, seen)
    const loss = this.#init.assessRemoval(state, ids, left)
    refuseUnverifiedSurvivors(state, ids, seen)
    if (loss.stuck > 0) {
      const context = { nowMs: await this.#cluster.nowMs(), drain: `shoal peer drain ${name}` }
      refuseLockedReplicas(state, new Set([...ids].filter(id => available.has(id))), context)
    }
    refuseLoss(peer, isServing, loss, options)
    return { state, peer, disks }
  }

  /**
   * Suppresses rebuilds of the peer's replicas for `forMs`. A value of 0 ends the maintenance.
   * @throws ShoalError `refused` if it is not safe to stop the peer, unless `force` is set.
   */
  async maintenance(name: string, forMs: number, force = false): Promise<PeerView> {
    const nowMs = await this.#cluster.nowMs()
    const after = await this.#cluster.change(async state => {
      const peer = findPeer(state, name)
      // A peer that is down already can do no further harm by stopping.
      const isChecked =
        forMs > 0 && !force && !isInMaintenance(peer, nowMs) && peer.state !== 'down'
      if (isChecked) await this.#refuseUnsafeStop(peer, nowMs)
      const writes = updatePeer(peer.id, { maintenance_until_ms: forMs === 0 ? 0 : nowMs + forMs })
      return { writes, reply: (commit: Commit) => commit.state }
    })
    return this.#view(after, findPeer(after, name))
  }

  async #refuseUnsafeStop(peer: PeerRecord, nowMs: number): Promise<void> {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    const { ok, reasons } = okToMaintain(state, peer, seen, nowMs)
    if (ok) return
    throw new ShoalError('refused', `it is not safe to stop ${peer.name}`, {
      why: reasons.join('; '),
      next: `${stopAdvice(state, peer)}; or accept it: shoal peer maintenance ${peer.name} on --force`,
      data: { reasons },
    })
  }

  /**
   * Checks whether the peer can be stopped without affecting I/O or the quorum. Other peers that are in
   * maintenance count as stopped.
   */
  async okToStop(name: string, isRestart: boolean): Promise<StopCheck> {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#init.seen()])
    const peer = findPeer(state, name)
    const check = isRestart ? okToRestart : okToStop
    const nowMs = await this.#cluster.nowMs()
    return checkWithMaintenance(state, peer, nowMs, planned => check(planned, peer, seen))
  }

  async #view(state: ClusterState, peer: PeerRecord): Promise<PeerView> {
    const nowMs = await this.#cluster.nowMs()
    const view = peerView(state, peer, this.#init.presenceOf(peer.id), countReplicas(state), nowMs)
    return { ...view, version: this.#init.versionOf(peer) }
  }
}

/**
 * Checks the removal of a peer. It always refuses one that would lose data, and refuses one that
 * reduces redundancy unless the operator has accepted that.
 */
function refuseLoss(
  peer: PeerRecord,
  isServing: boolean,
  loss: ReturnType<RemovalAssessor>,
  options: RemovalOptions,
): void {
  if (loss.lost > 0) {
    throw new ShoalError(
      'would_lose_data',
      `peer ${peer.name} holds the last replica of some data`,
      {
        why: describeLoss(loss),
        // While the peer is serving, its data can still be copied elsewhere.
        next: isServing ? `drain it first: shoal peer drain ${peer.name}` : lastReplicaAdvice,
        data: { ...loss },
      },
    )
  }
  if (loss.stuck > 0 && !options.allow_degraded) {
    throw new ShoalError('would_lose_data', `removing ${peer.name} would leave too few replicas`, {
      why: `${loss.stuck} placement groups would stay degraded`,
      next: `first add disks elsewhere or lower the replicas (shoal policy set POLICY --replicas N), or accept it: shoal peer remove ${peer.name} --allow-degraded`,
      data: { ...loss },
    })
  }
  if (loss.degraded > 0 && !options.force && !options.allow_degraded) {
    throw new ShoalError('busy', `peer ${peer.name} holds data`, {
      why: `${loss.degraded} placement groups have a replica on it`,
      next:
        `drain it first: shoal peer drain ${peer.name}; ` +
        `or rebuild its replicas elsewhere: shoal peer remove ${peer.name} --force`,
      data: { ...loss },
    })
  }
}

/**
 * Looks up a peer by name.
 * @throws ShoalError `not_found`.
 */
export function findPeer(state: ClusterState, name: string): PeerRecord {
  const peer = state.peers.find(one => one.name === name)
  if (peer) return peer
  throw new ShoalError('not_found', `peer ${name} does not exist`, {
    next: 'list the peers: shoal peer list',
    data: { concerns: 'peer' },
  })
}

/** Refuses to remove a voter if no other peer could vote in its place. */
function refuseLastVoter(state: ClusterState, peer: PeerRecord): void {
  const others = state.peers.filter(one => one.id !== peer.id && canVote(state, one))
  if (!state.voters.includes(peer.id) || others.some(one => one.state === 'in')) return
  throw new ShoalError(
    'conflict',
    `${peer.name} cannot be removed: the cluster would have no voter`,
    {
      why: 'it is a voter, and no other peer that could vote is up',
      next: 'add another peer first: shoal cluster token',
    },
  )
}

/**
 * Refuses to remove a peer while another voter cannot vote, because the remaining voters must
 * commit the changes that follow the removal.
 */
function refuseUnableVoters(state: ClusterState, peer: PeerRecord, seen: Observations): void {
  const failed = state.peers.find(
    ({ id, state: recorded }) =>
      id !== peer.id &&
      recorded !== 'down' &&
      state.voters.includes(id) &&
      seen.hasFailedSystemDisk?.(id),
  )
  if (!failed || new Abilities(state, seen).keepsQuorumAfterStop(peer.id)) return
  throw new ShoalError('conflict', `${peer.name} cannot be removed: the quorum would be lost`, {
    why: `${failed.name} cannot vote, because its system disk has failed`,
    next: `repair or remove ${failed.name} first: shoal status`,
  })
}

function refuseAttachedVolumes(state: ClusterState, peer: PeerRecord): void {
  const held = attachedOn(state, peer.id).filter(one => !isStrandedReader(state, one))
  if (held.length === 0) return
  const fence = peer.grants ? `; or fence it: shoal peer remove ${peer.name} --force` : ''
  throw new ShoalError('busy', `${peer.name} has volumes attached`, {
    why: held.map(volume => volume.name).join(', '),
    next: releaseAdvice(state, held[0]!, peer.id) + fence,
    data: { volumes: held.map(volume => volume.name) },
  })
}
