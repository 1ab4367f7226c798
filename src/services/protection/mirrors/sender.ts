// The job of a mirror's side that is no secondary (docs/internals/mirrors.md). One attempt meets the
// other side, takes a recovery point unless one is unconfirmed, and sends it from where the receiver
// has come to. It also saves the diverged data of a side that yields.

import { isDeepStrictEqual } from 'node:util'
import { timingInUtc } from '../../../common/calendar.ts'
import { channelAddress, withServerResult } from '../../../common/channel-client.ts'
import { ShoalError } from '../../../common/errors.ts'
import { mutant } from '../../../common/mutants.ts'
import { timeStamp } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import type { Command, MirrorStep } from '../../../data/command.ts'
import { type ClusterState, isAttached, type MirrorRecord } from '../../../data/state.ts'
import { type TransferExport, unwrap } from '../../../native.ts'
import { countLosses, LossRecorder } from '../../../state/documents/accepted-loss.ts'
import { canonicalName } from '../../../state/exports/held-names.ts'
import { refuseIfReceiving } from '../../../state/exports/transfer-exports.ts'
import { memberIdentity, volumeById } from '../../../state/sites.ts'
import type { Attempt, Job } from '../../tasks/job.ts'
import { newIdentity } from '../../volume/snapshots/cut.ts'
import { refuseIfConverting } from '../../volume/snapshots/guards.ts'
import { readIndexUsage, refuseFullIndex } from '../../volume/snapshots/space.ts'
import { chainOf } from '../../volume/transfers/stream-ends.ts'
import {
  awaitSealed,
  inBackground,
  originOf,
  type SiteContext,
  type Span,
  withSnapshot,
} from '../jobs/job.ts'
import { explainLostData, shouldReplaceSnapshot } from '../jobs/lost-data.ts'
import { labelsToSend, recordCarried } from './labels.ts'
import {
  type BeginReply,
  type BeginRequest,
  type CommitRequest,
  mayLearnFrom,
  type Partner,
  type ReplicaReport,
  resetBefore,
  summaryOf,
} from './partner.ts'
import { refusePlainCopies } from './plain-copies.ts'
import { dueMsOf, findByKey, isAltered, mirrorPlacement, planSpans, pointName } from './points.ts'
import { type Remotes, remoteOf } from './remotes.ts'

/** Returns the command that applies a step to a mirror. */
export function stepOf<S extends MirrorStep>(
  { key }: Pick<MirrorRecord, 'key'>,
  change: S,
): Command & { type: 'change_mirror'; change: S } {
  return { type: 'change_mirror', key, change }
}

/**
 * Waits until the snapshots with which a batch has begun the point `id` are sealed. Returns false if they do
 * not exist. It throws like `awaitSealed`.
 */
export async function awaitPoint(
  { cluster }: SiteContext,
  mirror: MirrorRecord,
  id: string,
  signal: AbortSignal,
): Promise<boolean> {
  const { snapshots } = volumeById(await cluster.state(), mirror.volumes[0]!).tree
  const snapshot = snapshots.find(one => one.identity === id && one.state !== 'deleted')
  if (snapshot?.state === 'pending')
    await awaitSealed(cluster, { type: 'snapshots', group: snapshot.group }, signal)
  return snapshot !== undefined
}

const divergedName: typeof pointName = ({ id, taken_ms }) =>
  `diverged-${timeStamp(taken_ms)}-${id.slice(0, 4)}`

/** Plans and runs the jobs of mirrors. */
export class Sender {
  readonly #context: SiteContext
  readonly #remotes: Remotes
  /**
   * For each mirror whose volumes this peer has found to be written, the recovery point since which
   * they were.
   */
  readonly #written = new Map<string, string>()
  /** For each mirror, the receiver's offsets at the start of this peer's last attempt. */
  readonly #offsets = new Map<string, BeginReply['offsets']>()
  /** For each mirror, the altered point that this peer has last restarted, and the number of losses then. */
  readonly #restarted = new Map<string, string>()
  /** The point of each mirror that has a lost block, and is due to be replaced. */
  readonly #unreadable = new Map<string, string>()

  constructor(context: SiteContext, remotes: Remotes) {
    this.#context = context
    this.#remotes = remotes
  }

  jobs(cluster: ClusterState): Job[] {
    const active = cluster.sites.mirrors.filter(
      ({ state, settings }) =>
        state.role === 'yielding' || (state.role !== 'secondary' && !settings.is_paused),
    )
    return active.map(mirror => ({
      ...mirrorPlacement(mirror),
      urgency: urgencyOf(cluster, mirror),
      dueMs: dueMsOf(cluster, mirror),
      version: [
        mirror.key,
        mirror.state.role,
        mirror.state.term,
        mirror.state.revision,
        mirror.settings.limit,
        mirror.settings.auto_yield,
      ].join(),
      status: mirror.status,
      report: status => stepOf(mirror, { step: 'report', status }),
      run: attempt =>
        mirror.state.role === 'yielding' ? this.#saveDiverged(mirror) : this.#sync(mirror, attempt),
    }))
  }

  async #read(key: string) {
    const state = await this.#context.cluster.state()
    return { state, mirror: findByKey(state, key) }
  }

  async #sync(planned: MirrorRecord, attempt: Attempt): Promise<void> {
    const { key } = planned
    const before = await this.#read(key)
    const partner = await this.#remotes.connect(remoteOf(before.state, planned))
    const report = await partner.meet({ key, summary: summaryOf(before.mirror) })
    // The decisions below must rest on a state that is newer than the report.
    await this.#context.cluster.catchUp()
    const mirror = await this.#learn(key, report)
    if (mirror.state.is_diverged) return this.#yieldIfUnwritten(mirror, report, attempt.signal)
    // The operator may have made this side yield since the attempt began.
    if (mirror.state.role === 'secondary' || mirror.state.role === 'yielding') return
    if (dueMsOf((await this.#read(key)).state, mirror) > (await this.#context.cluster.nowMs()))
      return
    if (report.summary.role !== 'secondary') {
      throw new ShoalError('busy', 'the other side is still saving its diverged data', {
        next: `if this lasts, look there: shoal mirror list ${mirror.name}`,
      })
    }
    refusePlainCopies(await this.#context.cluster.state(), mirror, report)
    if (await this.#abandonsAltered(key)) return
    if (!mirror.state.current) await this.#cutPoint(mirror, attempt.signal)
    await this.#learn(key, await this.#send(key, partner, report, attempt))
  }

  async #learn(key: string, { summary: theirs }: ReplicaReport): Promise<MirrorRecord> {
    if (mayLearnFrom((await this.#read(key)).mirror, theirs))
      await this.#context.cluster.change(state =>
        mayLearnFrom(findByKey(state, key), theirs)
          ? stepOf({ key }, { step: 'meet', theirs })
          : [],
      )
    return (await this.#read(key)).mirror
  }

  /**
   * Abandons the point of a primary if an accepted loss may have altered it, and returns whether it has. The
   * next point could not build on it, so sending it would cost a second full copy. One that cannot be read is
   * abandoned too.
   */
  async #abandonsAltered(key: string): Promise<boolean> {
    const { cluster } = this.#context
    const { state, mirror } = await this.#read(key)
    const { role, current } = mirror.state
    if (role !== 'primary' || !current) return false
    const isUnreadable = this.#unreadable.get(key) === current.id && !mirror.state.is_diverged
    if (!isUnreadable && !isAltered(state, mirror, current.id)) return false
    await new LossRecorder(cluster).recordRecovery()
    await cluster.change(now => {
      const present = findByKey(now, key).state
      const isSame = present.role === 'primary' && present.current?.id === current.id
      return isSame ? stepOf(mirror, { step: 'abandon', drops_base: false }) : []
    })
    return true
  }

  /**
   * Begins or resumes a transfer. A demoted side cannot abandon an altered point. It sends that from the
   * start, because the receiver may have data from before the loss.
   */
  async #begin(
    { state, mirror }: { state: ClusterState; mirror: MirrorRecord },
    partner: Partner,
    request: BeginRequest,
  ): Promise<BeginReply> {
    const { key, point } = request
    const version = `${point.id} ${countLosses(state, mirror.volumes)}`
    if (!isAltered(state, mirror, point.id) || this.#restarted.get(key) === version)
      return partner.begin(request)
    const { revision } = await partner.begin(resetBefore(request))
    this.#restarted.set(key, version)
    return partner.begin({ ...request, revision })
  }

  async #cutPoint(mirror: MirrorRecord, signal: AbortSignal): Promise<void> {
    const { cluster } = this.#context
    const { decide } = await this.#planCut(mirror, pointName)
    const applied = await cluster.change(decide)
    if (!applied) throw changedError()
    await awaitSealed(cluster, applied, signal)
  }

  /**
   * Takes the snapshots of a side that yields, and returns their identity. Returns null if that side has been
   * promoted meanwhile, because it would then send these snapshots as a recovery point.
   */
  async #cutDiverged(mirror: MirrorRecord, signal: AbortSignal): Promise<string | null> {
    const { cluster } = this.#context
    const { id, decide } = await this.#planCut(mirror, divergedName)
    await cluster.change(decide)
    return (await awaitPoint(this.#context, mirror, id, signal)) ? id : null
  }

  /** Returns a new point's ID, and the transaction that begins it unless this side has changed its role. */
  async #planCut(mirror: MirrorRecord, nameOf: typeof pointName) {
    const { cluster } = this.#context
    const usages = await readIndexUsage(cluster)
    const id = newIdentity(systemRandom)
    const name = nameOf({ id, taken_ms: await cluster.nowMs() })
    const decide = (state: ClusterState) => {
      const { role } = findByKey(state, mirror.key).state
      if (role !== mirror.state.role) return []
      for (const policy of new Set(mirror.volumes.map(id => volumeById(state, id).policy)))
        refuseFullIndex(state, policy, usages)
      for (const id of mirror.volumes) refuseIfReceiving(state, { id })
      // A demoted side must finish its hand-over, although a change of key or policy is waiting.
      if (role === 'primary')
        for (const id of mirror.volumes) refuseIfConverting(state, volumeById(state, id))
      return stepOf(mirror, { step: 'cut', id, name })
    }
    return { id, decide }
  }

  /** Sends the current point, and returns the receiver's report after its commit. */
  async #send(
    key: string,
    partner: Partner,
    report: ReplicaReport,
    attempt: Attempt,
  ): Promise<ReplicaReport> {
    const { state, mirror } = await this.#read(key)
    attempt.signal.throwIfAborted()
    const { current: point, term, role } = mirror.state
    if (!point || role === 'secondary' || role === 'yielding') return report
    const { from, spans } = planSpans(state, mirror, point.id, report.points)
    const sizes = spans.map(span => span.to.size_bytes)
    const request = { key, revision: report.revision, term, from, point, sizes }
    const isAdopted = report.partner !== undefined && report.partner !== state.cluster_id
    const begun = await this.#begin({ state, mirror }, partner, {
      ...request,
      ...(isAdopted && { successor: state.cluster_id }),
    })
    attempt.hasAdvanced = !isDeepStrictEqual(begun.offsets, this.#offsets.get(key))
    this.#offsets.set(key, begun.offsets)
    const done = { bytes: 0 }
    for (const [index, span] of spans.entries()) {
      if (begun.offsets[index] === null) continue
      await withSnapshot(this.#context, span, attempt.signal, source =>
        this.#sendVolume({ mirror, partner, begun, index, span, source, done }, attempt),
      ).catch(async thrown => {
        const { cluster } = this.#context
        const timing = {
          ageMs: (await cluster.nowMs()) - point.taken_ms,
          everyMs: mirror.settings.every_ms,
        }
        if (shouldReplaceSnapshot(await cluster.state(), span.volume, thrown, timing))
          this.#unreadable.set(key, point.id)
        const restart = `send a new point now: shoal mirror sync ${mirror.name} --new-point`
        throw await explainLostData(cluster, span.volume, thrown, restart)
      })
    }
    await this.#context.cluster.catchUp()
    const lossesIn = (one: ClusterState) => countLosses(one, mirror.volumes)
    // The next attempt starts again.
    if (lossesIn(await this.#context.cluster.state()) !== lossesIn(state)) return report
    attempt.signal.throwIfAborted()
    const commit = { key, revision: begun.revision, name: spans[0]!.to.name }
    return report.takes_labels ? this.#commitWithLabels(partner, commit) : partner.commit(commit)
  }

  async #commitWithLabels(partner: Partner, commit: CommitRequest): Promise<ReplicaReport> {
    const { state, mirror } = await this.#read(commit.key)
    const labels = labelsToSend(state, mirror)
    const report = await partner.commit({ ...commit, labels })
    await this.#context.cluster.change(now =>
      recordCarried(now, findByKey(now, commit.key), labels),
    )
    return report
  }

  /**
   * Sends the changes of one volume of a recovery point. The progress includes the earlier volumes
   * of this attempt, whose bytes `done` counts.
   */
  #sendVolume(
    { mirror, partner, begun, index, span, source, done }: VolumeSend,
    attempt: Attempt,
  ): Promise<void> {
    return inBackground(attempt.signal, mirror.settings.limit, async transfer => {
      const offer = await partner.open({ key: mirror.key, revision: begun.revision, index })
      const selection = {
        ...(span.from && { from: span.from.name }),
        to: span.to.name,
        origin: originOf(span),
        start: begun.offsets[index] ?? 0,
        zeroesGaps: begun.overwrites,
      }
      const earlier = done.bytes
      attempt.progress = () => [earlier + transfer.progress()[0], earlier + transfer.progress()[1]]
      const send = async () => {
        unwrap(await transfer.connect(channelAddress(partner.url), offer))
        return unwrap(await transfer.send(source, selection, null))
      }
      const wait = async (isBroken: boolean) =>
        attempt.signal.aborted || partner.wait(offer.ticket, isBroken)
      done.bytes += (
        await withServerResult(() => send().finally(() => transfer.close()), wait)
      ).data
    })
  }

  /**
   * Demotes this primary if the other side was promoted, and `auto_yield` allows that. A side that
   * was not written since the point from which the other continued has nothing to lose. It still
   * needs its operator's consent, because only the other side's report shows a promotion.
   */
  async #yieldIfUnwritten(
    mirror: MirrorRecord,
    { summary }: ReplicaReport,
    signal: AbortSignal,
  ): Promise<void> {
    const { role, term, base } = mirror.state
    const isCandidate =
      mirror.settings.auto_yield &&
      role === 'primary' &&
      summary.term > term &&
      base?.id === summary.base &&
      this.#written.get(mirror.key) !== base.id
    if (isCandidate && (await this.#isUnwritten(mirror, base.id, signal)))
      return this.#yield(mirror, signal)
    throw new ShoalError('conflict', `cluster ${mirror.partner_name} is a primary too`, {
      next: `on the side whose changes are to be set aside: shoal mirror demote ${mirror.name} --force`,
    })
  }

  /**
   * Turns this primary into the secondary. It writes the entry in the history first, so that a
   * crash does not hide the change.
   */
  async #yield(mirror: MirrorRecord, signal: AbortSignal): Promise<void> {
    const { cluster, history } = this.#context
    signal.throwIfAborted()
    const request = history.identify({
      actor: 'cluster',
      origin: `cluster ${mirror.partner_name}`,
      operation: 'mirror.auto_yield',
      input: JSON.stringify({ name: mirror.name }),
    })
    await history.begin(request)
    await history.recordOutcome(request, () =>
      cluster.change(state => {
        const now = findByKey(state, mirror.key)
        const isSame = now.state.role === 'primary' && now.state.term === mirror.state.term
        if (!isSame || !now.settings.auto_yield) throw changedError()
        return stepOf(mirror, { step: 'resync' })
      }),
    )
  }

  async #isUnwritten(mirror: MirrorRecord, base: string, signal: AbortSignal): Promise<boolean> {
    const { cluster, sessions, socketPath } = this.#context
    const state = await cluster.state()
    const volumes = mirror.volumes.map(id => volumeById(state, id))
    if (volumes.some(isAttached)) return false
    for (const [index, volume] of volumes.entries()) {
      const from = chainOf(volume, volume.tree.top).find(
        one => one.identity === memberIdentity(base, index),
      )
      const compare = async (id: string) => {
        await sessions.export(id, volume.id)
        return isSame({ socket: socketPath, name: canonicalName(volume) }, from!.name, signal)
      }
      if (from && (await sessions.run(signal, compare))) continue
      this.#written.set(mirror.key, base)
      return false
    }
    return true
  }

  /**
   * Saves the changes of a primary that becomes a secondary in snapshots, and deletes those
   * snapshots that equal the last common recovery point. It ignores the attempt's signal, which the
   * change of role aborts.
   */
  async #saveDiverged(mirror: MirrorRecord): Promise<void> {
    const { signal } = new AbortController()
    const id = await this.#cutDiverged(mirror, signal)
    if (id === null) return
    const { state } = await this.#read(mirror.key)
    const { spans } = planSpans(state, mirror, id, [mirror.state.base!.id])
    for (const span of spans) {
      if (mutant('DivergedDataDeleted')) break
      const { from } = span
      if (
        !from ||
        !(await withSnapshot(this.#context, span, signal, source =>
          isSame(source, from.name, signal),
        ))
      )
        return
    }
    const snapshots = spans.map(({ volume, to }): [number, number] => [volume.id, to.id])
    await this.#context.cluster.change(now => {
      // They are only redundant while the point that they equal is kept.
      const isSameBase = findByKey(now, mirror.key).state.base?.id === mirror.state.base!.id
      return isSameBase ? { type: 'delete_snapshots', snapshots } : []
    })
  }
}

function changedError(): ShoalError {
  return new ShoalError('conflict', 'the mirror was changed meanwhile')
}

/**
 * Returns what ranks a mirror's transfer among the waiting jobs: the age and size of its data, and
 * its interval. A mirror that has yet to take its point would send the data of the present.
 */
function urgencyOf(state: ClusterState, mirror: MirrorRecord): NonNullable<Job['urgency']> {
  return {
    sinceMs: mirror.state.current?.taken_ms ?? state.time_ms,
    timings: [timingInUtc(mirror.settings.every_ms)],
    bytes: mirror.volumes.reduce((sum, id) => sum + volumeById(state, id).size_bytes, 0),
  }
}

interface VolumeSend {
  mirror: MirrorRecord
  partner: Partner
  begun: BeginReply
  index: number
  span: Span
  source: TransferExport
  done: { bytes: number }
}

function isSame(source: TransferExport, base: string, signal: AbortSignal): Promise<boolean> {
  return inBackground(
    signal,
    null,
    async transfer => unwrap(await transfer.changes(source, base, 0, 1)).length === 0,
  )
}
