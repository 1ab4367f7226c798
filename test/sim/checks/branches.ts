// Checks the expiry and the resets of clones. Both discard data for good, so the checker asks of each whether
// the clone was in use, locked or promised, by the true time.
import { formatDuration } from '../../../src/common/duration.ts'
import {
  type ClusterState,
  isActive,
  isAttached,
  snapshotsOf,
  type VolumeRecord,
} from '../../../src/data/state.ts'
import { parentOf } from '../../../src/state/lookups.ts'
import type { Commit } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'
import { type ClusterView, inFlightMs, type Ledger } from './ledger.ts'

/** What the actors have asked for. Volumes and snapshots are named by their IDs. */
export interface BranchPromises {
  readonly everyMs: number
  /** The clones whose reset is being requested. */
  readonly requested: ReadonlySet<number>
  /** The snapshots whose deletion was requested. */
  readonly released: ReadonlySet<number>
  /** The true time since which the developers may not read the sources, or Infinity. */
  readonly withdrawnMs: number
}

/** The label by which the schedule selects clones. */
export const branchLabel = 'branch'
/** The prefix of the developers' project. */
export const developerPrefix = 'dev-'

/** The checker of one cluster's clones. */
export class BranchChecker {
  readonly #referee: Referee
  readonly #ledger: Ledger
  readonly #cluster: ClusterView
  readonly #promises: BranchPromises
  /** The true time until which each clone lives. */
  readonly #lifeEndsMs = new Map<number, number>()
  /** The true time until which each snapshot is locked. */
  readonly #lockEndsMs = new Map<number, number>()
  /** The true times at which the schedule has reset each clone. */
  readonly #runsMs = new Map<number, number[]>()

  constructor(referee: Referee, ledger: Ledger, cluster: ClusterView, promises: BranchPromises) {
    this.#referee = referee
    this.#ledger = ledger
    this.#cluster = cluster
    this.#promises = promises
  }

  followCommit(commit: Commit): void {
    const { commands, before, after } = commit
    for (const command of commands) {
      if (command.type === 'step_time') this.#runsMs.clear()
      if (command.type === 'expire_volume') this.#checkExpiry(volumeOf(before, command.volume))
      if (command.type !== 'reset_clones') continue
      const ids = command.clones.map(([id]) => id)
      for (const id of ids) this.#checkReset(commit, id)
      this.#checkInStep(commit, ids)
    }
    if (commands.some(one => one.type === 'set_clone_expiry'))
      for (const one of after.volumes) this.#noteLifetime(one, before)
    this.#followLocks(commit)
  }

  /** Checks that no clone outlives its expiry without a reason. Call it after a quiet `graceMs`. */
  checkNoneIsOverdue(graceMs: number): void {
    const { volumes, time_ms } = this.#cluster.state
    for (const clone of volumes.filter(isActive)) {
      const isHeld = isAttached(clone) || clone.protected || snapshotsOf(clone).length > 0
      if (!isHeld && (clone.expiry?.expires_ms ?? Infinity) < time_ms - graceMs)
        this.#referee.fail('expiry-owed', `${clone.name} has expired, and nothing holds it`)
    }
  }

  /** Checks that a clone has the content of the newest snapshot of its source. */
  checkIsFresh(id: number): void {
    const { state, storage } = this.#cluster
    const clone = volumeOf(state, id)
    const newest = snapshotsOf(parentOf(state, clone)!.volume).at(-1)!
    if (!this.#ledger.hasHad(newest.identity, storage.content(state, clone)))
      this.#referee.fail('reset-owed', `${clone.name} lacks the content of ${newest.name}`)
  }

  #noteLifetime({ id, expiry }: VolumeRecord, before: ClusterState): void {
    const old = before.volumes.find(one => one.id === id)?.expiry
    if (old?.expires_ms === expiry?.expires_ms) return
    const lifeMs = expiry ? expiry.expires_ms - expiry.set_ms : Infinity
    this.#lifeEndsMs.set(id, this.#referee.nowMs + lifeMs)
  }

  #checkExpiry(clone: VolumeRecord): void {
    if (!isActive(clone)) return
    this.#checkDiscard(clone, 'purged')
    const earlyMs = (this.#lifeEndsMs.get(clone.id) ?? Infinity) - this.#referee.nowMs
    if (earlyMs <= 0) return
    const by = earlyMs === Infinity ? 'without an expiry' : `${formatDuration(earlyMs)} early`
    this.#referee.fail('clone-retention', `${clone.name} was purged ${by}`)
  }

  #checkDiscard(clone: VolumeRecord, fate: string): void {
    const kept = snapshotsOf(clone).find(
      one => one.expires_ms === null && !this.#promises.released.has(one.id),
    )
    const reason =
      (isAttached(clone) && 'it is in use') ||
      (clone.protected && 'it is protected') ||
      (kept && `its snapshot ${kept.name} was to be kept`)
    if (reason) this.#referee.fail('clone-retention', `${clone.name} was ${fate}, but ${reason}`)
  }

  #checkReset({ before, after }: Commit, id: number): void {
    const [old, clone] = [volumeOf(before, id), volumeOf(after, id)]
    const fail = (check: string, what: string) => this.#referee.fail(check, `${old.name} ${what}`)
    this.#checkDiscard(old, 'reset')
    const { snapshot } = parentOf(after, clone)!
    const content = this.#cluster.storage.content(after, clone)
    if (!this.#ledger.hasHad(snapshot.identity, content))
      fail('reset-differs', `has ${content}, which ${snapshot.name} never had`)
    const settingsOf = ({ name, labels, policy, expiry }: VolumeRecord) =>
      JSON.stringify([name, labels, policy, expiry])
    if (settingsOf(old) !== settingsOf(clone)) fail('reset-differs', `has ${settingsOf(clone)}`)
    const isWithdrawn = this.#referee.nowMs > this.#promises.withdrawnMs + inFlightMs
    if (isWithdrawn && old.name.startsWith(developerPrefix) && snapshot.id !== old.parent!.snapshot)
      fail('tenant-escapes', `has got ${snapshot.name} without a grant`)
    if (!this.#promises.requested.has(id)) this.#checkScheduled(old)
  }

  /** Two runs can be close, if the first was late. A third begins a whole interval after the second's. */
  #checkScheduled({ id, name, labels }: VolumeRecord): void {
    const { nowMs } = this.#referee
    const earlier = this.#runsMs.get(id) ?? []
    const recent = [...earlier.filter(ms => nowMs - ms < this.#promises.everyMs / 2), nowMs]
    this.#runsMs.set(id, recent)
    if (!(branchLabel in labels) || recent.length > 2)
      this.#referee.fail('reset-unasked', `${name} was reset without a request or a new interval`)
  }

  /** The sources have only snapshots that were taken together, under one name. */
  #checkInStep({ before, after }: Commit, ids: readonly number[]): void {
    const moved = ids
      .map(id => volumeOf(after, id))
      .filter(one => one.parent!.snapshot !== volumeOf(before, one.id).parent!.snapshot)
    const names = new Set(moved.map(one => parentOf(after, one)!.snapshot.name))
    if (names.size > 1) this.#referee.fail('reset-mixes', `one reset has used ${[...names]}`)
  }

  #followLocks({ commands, before, after }: Commit): void {
    const { nowMs } = this.#referee
    const all = (state: ClusterState) => state.volumes.filter(isActive).flatMap(snapshotsOf)
    const old = new Map(all(before).map(one => [one.id, one]))
    const isStep = commands.some(one => one.type === 'step_time')
    for (const { id, name, locked_until_ms } of all(after)) {
      const [wasMs, isMs] = [old.get(id)?.locked_until_ms ?? 0, locked_until_ms ?? 0]
      old.delete(id)
      if (isStep || isMs === wasMs) continue
      if (isMs < wasMs) this.#referee.fail('snapshot-retention', `${name} has a shorter lock`)
      this.#lockEndsMs.set(id, nowMs + isMs - after.time_ms)
    }
    for (const { id, name } of old.values())
      if (nowMs < (this.#lockEndsMs.get(id) ?? 0))
        this.#referee.fail('snapshot-retention', `${name} is gone, but it is locked`)
  }
}

function volumeOf(state: ClusterState, id: number): VolumeRecord {
  return state.volumes.find(one => one.id === id)!
}
