// Implements the `shoal cluster` operations: creating, joining, leaving, inspecting, recovering and
// upgrading a cluster. The data process does the work; this service adds the local peer's identity
// and keeps the daemon's view of its membership current. The API routes call it.

import type { Static } from 'typebox'
import { sleep, systemClock } from '../../../common/clock.ts'
import { isOutage, ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { hasLevel, unfinishedUpgrade, upgrades } from '../../../data/level.ts'
import type { Observations } from '../../../data/presence.ts'
import type { RecoveredCluster, RestoredCluster } from '../../../data/protocol.ts'
import type { Address } from '../../../data/state.ts'
import { type GrantRecord, peerName } from '../../../data/state.ts'
import { joinCounts } from '../../../state/documents/join-counts.ts'
import { type NetworkChoice, networksOf } from '../../../state/documents/networks.ts'
import type { PresenceOf } from '../views.ts'
import { joinTokenId } from './join-tokens.ts'
import { type LeavingView, leavingView } from './leave.ts'
import type { JoinedSchema } from './schemas.ts'
import { describeFaultTolerance, votersView } from './voters.ts'

/** How long `upgrade` waits for the leader. That covers the replacement of one whose control process hangs. */
const upgradeMs = 60_000
/** Ends a token for several peers. After each use, such a token is closed until the leader reopens it. */
const sharedMark = '.shared'
/** How long a peer with such a token waits for its turn. */
const turnMs = 60_000
const turnRetryMsMax = 2_000
const unnamedHarm = 'a peer keeps its name, and on any other machine that name means the wrong one'

/** The name, addresses and failure domains with which the local peer registers. */
export interface Self {
  peerName: string
  addresses: Address[]
  /** A warning for the operator, while `addresses` are a fallback that other hosts cannot use. */
  addressWarning?: string | undefined
  /** Whether the name only stems from a machine that has been given no host name. */
  isUnnamed?: boolean
  domains: { rack: string; zone: string }
}

/** The daemon's record of whether it belongs to a cluster. `Membership` updates it. */
export interface LocalMembership {
  /** ID of the local peer, or null if it belongs to no cluster. */
  readonly peerId: number | null
  joined: (peerId: number) => void
  left: () => void
}

/** The output of `shoal cluster show`. Peers are given by name. */
export interface ClusterView {
  name: string
  id: string
  /** The name of this peer. */
  peer: string
  incarnation: number
  level: number
  map_epoch: number
  leader: string | null
  voters: string[]
  voters_down: string[]
  /** Number of further voters that can fail without loss of the quorum. */
  may_fail: number
  peers: number
  disks: number
  /** One sentence that describes which voter failures the cluster tolerates. */
  safety: string
  networks: NetworkChoice
  preferred_zone: string | null
  rebuild_after_ms: number
  replace_voter_after_ms: number
  volume_retention_ms: number
  longest_lock_ms: number
}

/** The identity of the local peer after it has created or joined a cluster. */
export type JoinedView = Static<typeof JoinedSchema>

/** Parameters for restoring a cluster from its disks. */
export interface RestoreRequest {
  /** Paths of the local disks to read. */
  disks: string[]
  /** Name of the cluster. */
  name: string | null
  dry_run: boolean
  /** The contents of recovery files. */
  keys?: string[]
  without_keys?: boolean
  allow_data_loss?: boolean
}

/** The local peer's cluster operations. Errors of the data process propagate as `ShoalError`. */
export class Membership {
  readonly #cluster: ClusterPort
  readonly #self: Self
  readonly #presenceOf: PresenceOf
  readonly #local: LocalMembership
  readonly #seen: () => Observations
  readonly #keepKey: () => Promise<void>

  /** `keepKey` makes this peer's key permanent, before a cluster records it. */
  constructor(
    cluster: ClusterPort,
    self: Self,
    presenceOf: PresenceOf,
    local: LocalMembership,
    seen: () => Observations,
    keepKey: () => Promise<void>,
  ) {
    this.#keepKey = keepKey
    this.#seen = seen
    this.#cluster = cluster
    this.#self = self
    this.#presenceOf = presenceOf
    this.#local = local
  }

  /** Creates a cluster with the local peer as its only member. */
  async init(name: string): Promise<JoinedView> {
    const { peerName: peer_name, addresses, domains } = this.#self
    await this.#keepKey()
    const joined = await this.#cluster.data.request('cluster.init', {
      name: checkName('cluster', name),
      peer_name,
      addresses,
      domains,
    })
    return this.#joined(joined)
  }

  /** Issues a single-use join token that is valid for `ttlMs`. With `grants`, it admits a restricted client. */
  async token(
    { ttl_ms, count = 1 }: { ttl_ms: number; count?: number | undefined },
    grants?: GrantRecord[],
  ): Promise<{ id: string; token: string; expires_at: string; warning?: string | undefined }> {
    const { addresses, addressWarning: warning } = this.#self
    const issued = await this.#cluster.data.request('cluster.token', {
      ttl_ms,
      addresses,
      ...(grants && { grants }),
    })
    if (count > 1) {
      this.#cluster.invalidate()
      await this.#cluster.change(joinCounts.edit(issued.hash, () => ({ count, admitted: [] })))
    }
    return {
      id: joinTokenId(issued.hash),
      token: count > 1 ? issued.token + sharedMark : issued.token,
      expires_at: new Date(issued.expires_at_ms).toISOString(),
      warning,
    }
  }

  /** Joins the cluster that issued `token`. Witnesses and clients store no data; witnesses vote. */
  async join(token: string, role: { witness: boolean; client: boolean }): Promise<JoinedView> {
    if (role.witness && role.client)
      throw new ShoalError('bad_request', 'a peer cannot be both a witness and a client')
    const { peerName: peer_name, addresses, domains, isUnnamed } = this.#self
    if (isUnnamed && this.#local.peerId === null)
      throw new ShoalError('refused', `this machine would join as ${peer_name}`, {
        why: unnamedHarm,
        next: 'set its host name, or peer.name in shoal.toml; then restart the daemon, and join with the same token',
      })
    await this.#keepKey()
    const [bare = '', rest] = token.trim().split(sharedMark)
    const request = { token: bare, ...role, peer_name, addresses, domains }
    const endMs = systemClock.monotonicMs() + (rest === undefined ? 0 : turnMs)
    for (;;) {
      try {
        return this.#joined(await this.#cluster.data.request('cluster.join', request))
      } catch (thrown) {
        const isClosed =
          thrown instanceof ShoalError && (thrown.code === 'refused' || isOutage(thrown))
        if (!isClosed || systemClock.monotonicMs() >= endMs) throw thrown
        await sleep(systemRandom.fraction() * turnRetryMsMax)
      }
    }
  }

  /** Dry run of `leave`: it returns and throws the same, but changes nothing. */
  async checkLeave(): Promise<LeavingView> {
    const [state, served] = await Promise.all([
      this.#cluster.state(),
      this.#cluster.data.request('device.list', {}),
    ])
    return leavingView(state, this.#local.peerId, served)
  }

  /**
   * Discards the cluster state of a removed peer, so that it can join any cluster again.
   * @throws ShoalError `conflict` or `busy`; see `leavingView`.
   */
  async leave(): Promise<LeavingView> {
    const leaving = await this.checkLeave()
    await this.#cluster.data.request('cluster.leave', {})
    this.#cluster.forget()
    this.#local.left()
    return leaving
  }

  async show(): Promise<ClusterView> {
    const state = await this.#cluster.state()
    const seen = this.#seen()
    const { voters, down, mayFail } = votersView(state, this.#presenceOf, seen)
    return {
      name: state.name,
      id: state.cluster_id,
      peer: this.#self.peerName,
      incarnation: state.incarnation,
      level: state.level,
      map_epoch: state.map_epoch,
      leader: state.leader === null ? null : peerName(state, state.leader),
      // A removed peer no longer votes, although its stale state may still list it.
      voters: state.removed ? voters.filter(name => name !== this.#self.peerName) : voters,
      voters_down: down,
      may_fail: mayFail,
      peers: state.peers.length,
      disks: state.disks.length,
      safety: describeFaultTolerance(state, this.#presenceOf, seen),
      networks: networksOf(state),
      preferred_zone: state.preferred_zone ?? null,
      ...state.settings,
    }
  }

  /**
   * Recovers from a permanent loss of the quorum. The data process exits and restarts as the only
   * voter of the next incarnation. A dry run only reports what is present.
   */
  async recover(wanted: {
    name: string
    dry_run: boolean
    allow_data_loss?: boolean
  }): Promise<RecoveredCluster> {
    const recovered = await this.#cluster.data.request('cluster.recover', wanted)
    this.#cluster.invalidate()
    return recovered
  }

  /**
   * Restores the cluster from the state saved on its disks, after all peers lost their directories or
   * a recovery has missed that state.
   */
  async recoverFromDisks(wanted: RestoreRequest): Promise<RestoredCluster> {
    const { peerName: peer_name, addresses, domains } = this.#self
    if (!wanted.dry_run) await this.#keepKey()
    const { peer_id, ...restored } = await this.#cluster.data.request(
      'cluster.recover_from_disks',
      { ...wanted, peer_name, addresses, domains },
    )
    if (peer_id !== undefined) {
      this.#cluster.invalidate()
      this.#local.joined(peer_id)
    }
    return restored
  }

  /**
   * Raises the cluster level to the newest that this peer supports, which locks out older versions, and
   * waits until the leader has converted the old records. Idempotent.
   * @throws ShoalError `timeout` if the conversion is still running, and the errors of `ClusterPort.change`.
   */
  async upgrade(): Promise<{ was: number; level: number }> {
    const cluster = this.#cluster
    const { level: was, level_newest: level } = await cluster.state()
    if (level > was) {
      // The document comes first, so that the leader converts even if this peer fails after the raise.
      await cluster.change(upgrades.edit(unfinishedUpgrade, old => old ?? was + 1))
      await cluster.change(state =>
        state.level < level ? { type: 'set_cluster_level', level } : [],
      )
    }
    const probe = async () => hasLevel(await cluster.state(), level) || undefined
    if (await cluster.until(upgradeMs, probe)) return { was, level }
    throw new ShoalError('timeout', `the upgrade to cluster level ${level} has not finished`, {
      why: 'the level is raised, and the leader is still converting the old records',
      next: 'check shoal status, then repeat the command',
    })
  }

  #joined(joined: { cluster_id: string; peer_id: number }): JoinedView {
    this.#cluster.invalidate()
    this.#local.joined(joined.peer_id)
    const { peerName: peer, addressWarning, isUnnamed } = this.#self
    const nameWarning = `this machine has no host name, so the peer is named ${peer}; ${unnamedHarm}`
    return { ...joined, peer, warning: addressWarning ?? (isUnnamed ? nameWarning : undefined) }
  }
}

/** Creates the error for an operation that needs a cluster on a peer that has none. */
export function noCluster(): ShoalError {
  return new ShoalError('no_cluster', 'this peer does not belong to a cluster yet', {
    next: 'create one: shoal cluster init; or join one: shoal cluster join',
  })
}
