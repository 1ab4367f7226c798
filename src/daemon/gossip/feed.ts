// Supplies gossip with the current member list and publishes this peer's digest: its load, disk
// usage and scrub progress. A digest goes out when it changes significantly, and otherwise every
// few seconds. `Control` wakes the feed on every change.

import { loadavg } from 'node:os'
import type { Clock } from '../../common/clock.ts'
import { parseHostPort } from '../../common/host-port.ts'
import { type Loop, stateAgeMsMax } from '../../common/loop.ts'
import type { PeerReport } from '../../common/peer-report.ts'
import { programVersion } from '../../common/version.ts'
import { hasLevel } from '../../data/level.ts'
import type { PathReport, PathState } from '../../data/protocol.ts'
import type { ClusterState, PeerRecord } from '../../data/state.ts'
import { digestIntervalMs } from '../../gossip/membership/timing.ts'
import { isTrusted } from '../../state/grants.ts'
import { type ReportSources, readOwnReport } from '../own-report.ts'
import type { PeerState } from '../peer-state.ts'
import type { Digest, Gossip } from './port.ts'

/** Dependencies of `GossipFeed`. `digestMs` is the base interval between unchanged digests. */
export interface GossipFeedInit extends ReportSources {
  gossip: Gossip
  peer: PeerState
  clock: Clock
  digestMs: number
  /** Called after gossip has received a new view, in which this peer may have become the leader. */
  onView?: () => void
}

/** Minimum time between two passes, however often the feed is woken. */
const passGapMsMin = 1_000
/** Time between two samples of the disks' usage, which changes without any event. */
const sampleIntervalMs = 2_000
/** Maximum age of the view that gossip has. A start of gossip that has failed is retried as often. */
const viewAgeMsMax = 30_000
/**
 * The number of steps in which the fill of a disk is compared. A change of less than 1/100 of the
 * disk is not worth a new report.
 */
const usedSteps = 100
/**
 * The number of steps in which the progress of a scrub is compared. A smaller change is not worth a
 * new report.
 */
const scrubSteps = 100
/**
 * The pause after the last digest before a change that can happen very often is published, for each
 * member beyond `smallMembers`. Every digest costs every member some work.
 */
const recurringGapMsPerMember = 500
const smallMembers = 8
/** The longest such pause, because the movement of data goes by the reported usage. */
const recurringGapMsMax = 300_000

/**
 * Keeps gossip informed of the cluster's members and of this peer's status. It remembers the last
 * digest that it has published.
 */
export class GossipFeed {
  readonly #init: GossipFeedInit
  readonly #loop: Loop
  #isWoken = false
  #publishedMs = Number.NEGATIVE_INFINITY
  #updatedMs = Number.NEGATIVE_INFINITY
  #published = { rare: '', recurring: '' }
  readonly #version = programVersion()
  #pathStates = ''

  constructor(init: GossipFeedInit) {
    this.#init = init
    this.#loop = init.loops.create({
      task: 'update gossip',
      pass: () => this.#feed(),
      retryMs: init.digestMs,
      gapMs: passGapMsMin,
    })
  }

  /** Schedules a pass as soon as the rate limit allows. */
  wake(): void {
    this.#isWoken = true
    this.#loop.wake()
  }

  /** Runs one pass, and returns the delay until the next one if nothing changes. */
  async #feed(): Promise<number> {
    const { gossip, cluster, peer, clock, digestMs } = this.#init
    const wasWoken = this.#isWoken
    this.#isWoken = false
    const self = peer.peerId
    if (self === null) {
      if (peer.isConnected) gossip.update(null)
      return digestMs
    }
    const state = await cluster.state(stateAgeMsMax)
    // Gossip derives its timeouts from the same number.
    const members = state.peers.filter(gossips).length
    const intervalMs = digestIntervalMs(members, digestMs, hasOldPeers(state))
    const paths = await cluster.data.request('net.paths', { elsewhere: false })
    const pathStates = paths.map(path => path.state).join()
    const hasChanged = wasWoken || pathStates !== this.#pathStates
    this.#pathStates = pathStates
    // The other passes only take samples, and leave the table of members alone.
    if (hasChanged || clock.monotonicMs() - this.#updatedMs >= Math.min(intervalMs, viewAgeMsMax)) {
      this.#updatedMs = clock.monotonicMs()
      gossip.update(gossipViewOf(state, self, paths))
      this.#init.onView?.()
      peer.retainDigests(new Set(state.peers.map(one => one.id)))
    }
    const digest = this.#digestOf(state, await readOwnReport(this.#init, state, paths))
    this.#publishIfDue(digest, intervalMs, members)
    // The samples divide the interval evenly, so that one falls on the time of the next digest.
    return intervalMs / Math.ceil(intervalMs / sampleIntervalMs)
  }

  #publishIfDue(digest: Digest, intervalMs: number, members: number): void {
    const nowMs = this.#init.clock.monotonicMs()
    const keys = changeKeysOf(digest)
    const ageMs = nowMs - this.#publishedMs
    const gapMs = Math.min((members - smallMembers) * recurringGapMsPerMember, recurringGapMsMax)
    const hasNews =
      keys.rare !== this.#published.rare ||
      (keys.recurring !== this.#published.recurring && ageMs >= gapMs)
    // Allow for a timer that fires slightly early; the interval need not be exact.
    if (!hasNews && ageMs < intervalMs * 0.9) return
    this.#published = keys
    this.#publishedMs = nowMs
    this.#init.gossip.publishDigest(digest)
  }

  #digestOf(state: ClusterState, report: PeerReport): Digest {
    const { clock, peer } = this.#init
    return {
      kind: 'digest',
      state: 'up',
      sent_at_ms: clock.nowMs(),
      map_epoch: state.map_epoch,
      load_percent: Math.round(loadavg()[0]! * 100),
      control_version: this.#version,
      data_version: peer.dataVersion ?? '',
      ...report,
    }
  }
}

/**
 * Returns the membership as gossip needs it, or null if peer `self` is not one of its members. Each
 * member's addresses are in the order in which the data process prefers their `paths`.
 */
export function gossipViewOf(state: ClusterState, self: number, paths: readonly PathReport[] = []) {
  const pathsTo = Map.groupBy(paths, path => path.to)
  const members = state.peers.filter(gossips).map(peer => ({
    peer: peer.id,
    publicKey: peer.public_key,
    addresses: bestFirst(
      peer.addresses.filter(one => one.role === 'gossip').map(one => one.address),
      pathsTo.get(peer.id) ?? [],
    ),
  }))
  const isMember = members.some(member => member.peer === self)
  // The digests of a clone would replace those of the original.
  if (!isMember || state.duplicate) return null
  const { cluster_id: clusterId, is_leader: isLeader } = state
  return { clusterId, self, isLeader, members, hasOldPeers: hasOldPeers(state) }
}

function gossips(peer: PeerRecord): boolean {
  return peer.state !== 'out' && isTrusted(peer)
}

function hasOldPeers(state: ClusterState): boolean {
  return !hasLevel(state, 6)
}

const preference: PathState[] = ['active', 'standby', 'recovering', 'unknown', 'down', 'unused']

function bestFirst(addresses: string[], paths: readonly PathReport[]): string[] {
  const rankOf = (address: string) => {
    const host = parseHostPort(address)?.host
    return preference.indexOf(paths.find(path => path.remote === host)?.state ?? 'unknown')
  }
  return addresses.toSorted((a, b) => rankOf(a) - rankOf(b))
}

/**
 * Summarizes the fields whose change justifies an early digest. The map epoch is excluded, because
 * the log carries it.
 */
function changeKeysOf(digest: Digest): { rare: string; recurring: string } {
  const disks = digest.disks.map(
    ({ id, size_bytes, state, full, drive_removed, unverified }) =>
      `${id} ${size_bytes} ${state} ${full} ${drive_removed} ${unverified}`,
  )
  const used = digest.disks.map(({ size_bytes, used_bytes }) =>
    size_bytes > 0 ? Math.round((usedSteps * used_bytes) / size_bytes) : 0,
  )
  const scrubs = digest.scrubs.map(({ disk, order, done, total }) => {
    return `${disk} ${order} ${Math.floor((scrubSteps * done) / Math.max(1, total))}`
  })
  const verdicts = (digest.health ?? []).map(([disk, { verdict }]) => `${disk} ${verdict}`)
  const failures = (digest.failures ?? []).map(one => one.task)
  const paths = (digest.path_faults ?? []).map(one => `${one.remote} ${one.fault}`)
  return {
    rare: [
      digest.data_version,
      ...disks,
      ...verdicts,
      ...failures,
      ...(digest.findings ?? []).map(one => one.code),
      digest.cache_failure?.path,
    ].join('|'),
    recurring: [...used, ...paths, 'scrubs', ...scrubs].join('|'),
  }
}
