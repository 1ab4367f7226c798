// Checks the two sides of a mirror after every commit (docs/internals/mirrors.md, "Rules"), and that the
// secondary is recent while a status is OK. `Ledger` checks that every point equals its source.
import { formatDuration } from '../../../src/common/duration.ts'
import { type ClusterState, type MirrorState, snapshotsOf } from '../../../src/data/state.ts'
import type { Commit } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'
import { type ClusterView, deadlineMs, inFlightMs, type Ledger } from './ledger.ts'

/** The checker of the one mirror between two clusters. */
export class MirrorChecker {
  /** The least number of intervals for which the operator has asked each side to keep a point. */
  readonly keepCounts = new Map<ClusterView, number>()
  readonly #referee: Referee
  readonly #ledger: Ledger
  readonly #sides: readonly ClusterView[]
  readonly #everyMs: number
  readonly #createdMs: number
  /** The contents of the volumes of each side when it last stopped being a primary. */
  readonly #lastWritten = new Map<ClusterView, string[]>()
  /** The same, of the side that was demoted last. It is null after a loss, which may have changed them. */
  #handedOver: string[] | null = []
  #isForced = false
  /** Whether the sides have agreed on a point, and the operator has abandoned none since. */
  #hasCommonPoint = false
  /** What was handed over to a side that has received nothing since the other was promoted by force. */
  readonly #takenBack = new Map<ClusterView, string[] | null>()
  /** The true time from which each side keeps its points as a secondary. */
  readonly #keepsFromMs = new Map<ClusterView, number>()

  constructor(referee: Referee, ledger: Ledger, sides: readonly ClusterView[], everyMs: number) {
    this.#referee = referee
    this.#ledger = ledger
    this.#sides = sides
    this.#everyMs = everyMs
    this.#createdMs = referee.nowMs
    ledger.lossObservers.push(side => {
      this.#lastWritten.delete(side)
      this.#handedOver = null
      for (const one of this.#takenBack.keys()) this.#takenBack.set(one, null)
    })
  }

  followCommit(side: ClusterView, { commands, before, after }: Commit): void {
    const other = this.#sides.find(one => one !== side)!
    const [was, now, theirs] = [before, after, other.state].map(one => one.sites.mirrors[0]?.state)
    if (!was || !now || !theirs) return
    const types = commands.map(one => one.type)
    const step = commands.find(one => one.type === 'change_mirror')?.change
    if (was.role === 'primary' && now.role !== 'primary')
      this.#lastWritten.set(side, contentsOf(side))
    if (was.role === 'primary' && now.role === 'demoting') this.#handedOver = contentsOf(side)
    if (step?.step === 'promote') this.#checkPromotion(side, step.force, was)
    if (step?.step === 'promote' || step?.step === 'begin') this.#takenBack.delete(side)
    if (step?.step === 'promote' && step.force && !this.#takenBack.has(other))
      this.#takenBack.set(other, this.#handedOver)
    if (was.role === 'yielding' && now.role === 'secondary') this.#checkSaved(side)
    if (types.includes('delete_snapshots') && countDiverged(before) > countDiverged(after))
      this.#checkSaved(side)
    // A point that expired at a primary may be deleted just after that has become the secondary.
    if (was.role !== 'secondary') this.#keepsFromMs.set(side, this.#referee.nowMs + inFlightMs)
    if (this.#referee.nowMs >= (this.#keepsFromMs.get(side) ?? 0))
      this.#checkRetention(side, before)
    if (now.role === 'primary' && theirs.role === 'primary' && !this.#isForced)
      this.#referee.fail('two-primaries', 'both sides are primaries, and none was forced')
    if (step?.step === 'abandon') this.#hasCommonPoint = false
    else if (step?.step === 'meet' && now.base && now.base.id !== was.base?.id) {
      this.#hasCommonPoint = true
      if (theirs.role === 'secondary') this.#isForced = false
    }
    const identities = new Set(pointsOf(other.state).map(one => one.identity))
    if (this.#hasCommonPoint && !pointsOf(after).some(one => identities.has(one.identity)))
      this.#referee.fail('common-point', `the sides have no common point after ${types}`)
  }

  /** Checks that the other side has a recent point of a primary whose status is OK. */
  checkPromises(side: ClusterView): void {
    const { nowMs } = this.#referee
    const other = this.#sides.find(one => one !== side)!
    if (side.state.sites.mirrors[0]?.state.role !== 'primary') return
    const times = pointsOf(other.state).map(one => this.#ledger.captures.get(one.identity)!.takenMs)
    const ageMs = nowMs - Math.max(this.#createdMs, ...times)
    if (ageMs > deadlineMs(this.#everyMs))
      this.#referee.fail(
        'mirror-owed',
        `${other.name} is ${formatDuration(ageMs)} behind ${side.name}`,
      )
  }

  /** However old they are, a secondary keeps the points of as many intervals as its retention says. */
  #checkRetention(side: ClusterView, before: ClusterState): void {
    const received = (state: ClusterState) =>
      pointsOf(state).filter(one => one.name.startsWith('mirror-'))
    const [earlier, left] = [received(before), received(side.state)]
    if (left.length >= earlier.length) return
    const periodsOf = (points: typeof left) =>
      new Set(points.map(one => Math.floor(one.created_ms / this.#everyMs))).size
    if (periodsOf(left) < Math.min(periodsOf(earlier), this.keepCounts.get(side) ?? 0))
      this.#referee.fail(
        'point-retention',
        `${side.name} has points of only ${periodsOf(left)} intervals`,
      )
  }

  /** A promotion shows the newest complete point. An unforced one has every write of the other side. */
  #checkPromotion(side: ClusterView, isForced: boolean, was: MirrorState): void {
    this.#isForced ||= isForced
    if (was.role !== 'secondary') return
    // A side that has yielded still has the point that it could not send.
    const newest = (was.current ?? was.base)!
    const contents = contentsOf(side)
    const isPoint = contents.every((content, index) => {
      const identity = (BigInt(`0x${newest.id}`) ^ BigInt(index)).toString(16)
      return this.#ledger.hasHad(identity.padStart(32, '0'), content)
    })
    const written = this.#takenBack.has(side) ? this.#takenBack.get(side) : this.#handedOver
    const wanted = isForced ? null : written
    if (wanted ? contents.join() !== wanted.join() : !isPoint)
      this.#referee.fail(
        'promotion',
        `${side.name} was promoted with ${contents} instead of ${wanted ?? `point ${newest.id}`}`,
      )
  }

  /** A side that yields keeps what was written to it, in a snapshot. */
  #checkSaved(side: ClusterView): void {
    const written = this.#lastWritten.get(side)
    // A loss may have taken those writes.
    if (!written) return
    for (const [index, volume] of volumesOf(side.state).entries()) {
      const content = written[index]
      const saved = snapshotsOf(volume).map(one =>
        side.storage.content(side.state, volume, one.layer),
      )
      if (!saved.includes(content!))
        this.#referee.fail(
          'diverged-lost',
          `no snapshot of ${side.name}/${volume.name} has ${content}`,
        )
    }
  }
}

function volumesOf({ volumes, sites }: ClusterState) {
  return (sites.mirrors[0]?.volumes ?? []).map(id => volumes.find(one => one.id === id)!)
}

function contentsOf({ state, storage }: ClusterView): string[] {
  return volumesOf(state).map(volume => storage.content(state, volume))
}

function pointsOf(state: ClusterState) {
  return volumesOf(state).slice(0, 1).flatMap(snapshotsOf)
}

function countDiverged(state: ClusterState): number {
  return pointsOf(state).filter(one => one.name.startsWith('diverged-')).length
}
