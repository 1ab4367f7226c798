// Takes and deletes the snapshots of all schedules, as `planSchedules` decides. It runs on every
// peer: the leader does the work, except that the peer which has the file systems freezes them.

import { Backoff } from '../../../common/backoff.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { type Labels, scheduleLabel } from '../../../common/labels.ts'
import { type Loop, type Loops, stateAgeMsMax } from '../../../common/loop.ts'
import { timeStamp } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import type { ClusterState } from '../../../data/state.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import {
  allSchedules,
  isUnlabelled,
  type NamedSchedule,
  type ScheduleProgress,
  scheduleKey,
  scheduleProgress,
  selectedVolumes,
  titleOf,
} from '../../../state/schedules/records.ts'
import { refuseScheduledSnapshot } from '../../cluster/capacity/space-limits.ts'
import { type Alongside, beginSnapshots, newIdentity } from '../../volume/snapshots/cut.ts'
import { readIndexUsage, refuseFullIndex } from '../../volume/snapshots/space.ts'
import { newBackupName, newBackups } from '../backups/writing/queue.ts'
import type { SiteContext } from '../jobs/job.ts'
import { type Capture, confirmDeletion, isStillWanted, lockOf, planSchedules } from './plan.ts'

const passGapMs = { min: 500, max: 60_000 }
/**
 * The most captures that one pass starts. It spreads the work of many volumes that are due at the
 * same time.
 */
const startsPerPassMax = 16
/**
 * The delay before a failed capture is tried again. Each failed attempt of a group leaves a layer
 * to merge.
 */
const backoff = new Backoff(30_000, 600_000)
/**
 * How long the leader waits for the peer with the file systems to take a frozen snapshot. It then
 * takes one itself, without a freeze.
 */
const freezerTimeoutMs = 60_000
/** The shortest time between two events about one schedule with the same code. */
const reportGapMs = 3_600_000
const failuresMax = 100
const textLengthMax = 200

/** A scheduled snapshot that is due, and that this peer waits to take. Times are monotonic. */
interface Waiting {
  sinceMs: number
  failures: number
  retryMs: number
}

type Failures = ScheduleProgress['failures']

/** Takes and expires the snapshots of all schedules, and starts their backups. */
export class ScheduleRunner {
  readonly #context: SiteContext
  readonly #running = new Set<string>()
  #waiting = new Map<string, Waiting>()
  readonly #reportedMs = new Map<string, number>()
  readonly #stop = new AbortController()
  #loop: Loop | undefined

  constructor(context: SiteContext) {
    this.#context = context
  }

  start(loops: Loops): void {
    this.#loop = loops.create({
      task: 'run the schedules',
      pass: async () => Math.min(await this.#pass(loops), passGapMs.max),
      retryMs: 10_000,
      gapMs: passGapMs.min,
      followsChanges: true,
    })
    loops.onStop(() => this.#stop.abort())
  }

  /** Starts the work that is due, and returns the time until the next pass if nothing changes. */
  async #pass(loops: Loops): Promise<number> {
    const { cluster, clock, selfId } = this.#context
    // An attempt that ends during this pass may have succeeded after the state was read.
    const wasRunning = new Set(this.#running)
    const state = selfId() === null ? null : await cluster.state(stateAgeMsMax)
    const hasWork = (one: NamedSchedule) => state!.is_leader || one.freeze
    if (!state || !allSchedules(state).some(hasWork)) return Infinity
    const { time_ms, steps } = await cluster.time()
    // The times in the state have moved since it was read.
    if (steps !== state.clock.steps) return 0
    const nowMs = Math.max(time_ms, state.time_ms)
    const { captures, deletions, nextMs } = planSchedules(state, nowMs)
    const delaysMs = this.#delaysOf(state, captures, wasRunning)
    const ready = captures.filter(({ key }, at) => delaysMs[at]! <= 0 && !wasRunning.has(key))
    const startedMs = clock.monotonicMs()
    for (const batch of (await this.#byGuest(ready)).slice(0, startsPerPassMax)) {
      const volumes = batch.flatMap(one => one.volumes)
      const taken = this.#capture(state, { ...batch[0]!, volumes }, nowMs)
      for (const capture of batch)
        void loops.attempt('record the runs of a schedule', () =>
          this.#attempt(capture, taken, nowMs),
        )
    }
    if (state.is_leader)
      for (const snapshots of deletions.slice(0, startsPerPassMax)) await this.#delete(snapshots)
    if (ready.length > startsPerPassMax) return 0
    const waitMs = delaysMs.filter(ms => ms > 0).reduce((a, b) => Math.min(a, b), nextMs - nowMs)
    return waitMs - (clock.monotonicMs() - startedMs)
  }

  /** Groups the captures that share one freeze: those of one schedule for the disks of one guest. */
  async #byGuest(captures: Capture[]): Promise<Capture[][]> {
    const { snapshots, selfId } = this.#context
    const own = captures.filter(one => one.freezer === selfId() && !one.schedule.group)
    const guests = await snapshots.guestsOf(own.flatMap(one => one.volumes))
    const keyOf = (one: Capture) => {
      const guest = own.includes(one) && guests.get(one.volumes[0]!.id)
      return guest ? `${one.schedule.name}/guest-${guest}` : one.key
    }
    return [...Map.groupBy(captures, keyOf).values()]
  }

  /** Returns how long this peer must wait before it takes each capture, and forgets those that are done. */
  #delaysOf(state: ClusterState, captures: Capture[], running: Set<string>): number[] {
    const nowMs = this.#context.clock.monotonicMs()
    const keys = [...captures.map(one => one.key), ...running]
    const fresh = () => ({ sinceMs: nowMs, failures: 0, retryMs: nowMs })
    this.#waiting = new Map(keys.map(key => [key, this.#waiting.get(key) ?? fresh()]))
    return captures.map(({ key, freezer }) => {
      const { sinceMs, retryMs } = this.#waiting.get(key)!
      if (freezer === this.#context.selfId()) return retryMs - nowMs
      if (!state.is_leader) return Infinity
      return Math.max(retryMs, freezer === null ? 0 : sinceMs + freezerTimeoutMs) - nowMs
    })
  }

  async #delete(planned: [number, number][]): Promise<void> {
    try {
      await this.#context.cluster.change(state => {
        const snapshots = confirmDeletion(state, planned)
        return snapshots.length > 0 ? { type: 'delete_snapshots', snapshots } : []
      })
    } catch (thrown) {
      // A snapshot has been attached since the plan was made.
      if (!(thrown instanceof ShoalError && thrown.data?.code !== undefined)) throw thrown
    }
  }

  async #attempt(capture: Capture, taken: Promise<string | null>, nowMs: number): Promise<void> {
    const { key, schedule, volumes } = capture
    const waiting = this.#waiting.get(key)!
    this.#running.add(key)
    try {
      const error = await taken.then(() => null, toShoalError)
      // Another snapshot or a change of the schedule came first, and the next pass decides again.
      const isOvertaken = error?.data?.code === 'in_use' || error?.data?.is_outdated
      if (isOvertaken || this.#stop.signal.aborted) return
      // The backoff also applies if the record fails, because a group is then due again.
      waiting.retryMs = this.#context.clock.monotonicMs() + backoff.delayMs(++waiting.failures)
      await this.#record(capture, nowMs, error && describe(error), error ? null : await taken)
      if (!error) return void this.#waiting.delete(key)
      const subject = schedule.group ? 'its group' : volumes[0]!.name
      await this.#report(
        schedule,
        'schedule_failed',
        `has failed for ${subject}: ${describe(error)}`,
      )
    } finally {
      this.#running.delete(key)
      this.#loop?.wake()
    }
  }

  /** Takes the snapshots. Returns why they were taken without the freeze that is wanted, or null. */
  async #capture(state: ClusterState, capture: Capture, nowMs: number): Promise<string | null> {
    const { schedule, volumes } = capture
    const { cluster, snapshots, selfId } = this.#context
    const { name, labels, alongside: queue } = snapshotOf(capture, nowMs, selfId()!)
    const alongside: Alongside = (now, begun) => {
      if (isStillWanted(now, capture)) return queue?.(now, begun) ?? []
      throw new ShoalError('conflict', 'the schedule has changed', { data: { is_outdated: true } })
    }
    // The limits on snapshot space never stop a backup.
    if (schedule.target === null)
      for (const volume of volumes) refuseScheduledSnapshot(state, volume)
    const lock_ms = lockOf(state, { schedule, volumes })
    const freeze = schedule.freeze && volumes.some(one => one.attachments.length > 0)
    if (!schedule.group && !freeze) {
      // It stays pending while the head is down, and holds no resources here meanwhile.
      const [{ id: volume, policy }] = volumes as [(typeof volumes)[number]]
      refuseFullIndex(state, policy, await readIndexUsage(cluster))
      const times = { keep_ms: null, lock_ms, schedule_ms: schedule.every_ms }
      const one = { volume, name, labels, identity: newIdentity(systemRandom) }
      await beginSnapshots(
        cluster,
        { type: 'begin_snapshots', snapshots: [one], ...times },
        alongside,
      )
      return null
    }
    const names = volumes.map(one => `${one.name}@${name}`)
    const wanted = {
      snapshots: names,
      keep_ms: null,
      lock_ms,
      labels,
      if_absent: true,
      force: true,
    }
    try {
      await snapshots.create({ ...wanted, freeze }, this.#stop.signal, alongside)
      return null
    } catch (thrown) {
      if (!freeze || this.#stop.signal.aborted) throw thrown
      // A snapshot as after a power failure is better than none.
      await snapshots.create({ ...wanted, freeze: false }, this.#stop.signal, alongside)
      const why = describe(toShoalError(thrown))
      await this.#report(schedule, 'schedule_not_frozen', `took ${name} without a freeze: ${why}`)
      return why
    }
  }

  /** Records the time of a group, and the failure of a capture or of its freeze, or their end. */
  async #record(
    { schedule, volumes }: Capture,
    nowMs: number,
    failure: string | null,
    unfrozen: string | null,
  ): Promise<void> {
    const { cluster } = this.#context
    const volume = schedule.group ? null : volumes[0]!.id
    const key = scheduleKey(schedule)
    const known = scheduleProgress.get(await cluster.state(), key)
    const recordedIn = (list: Failures = []) =>
      list.find(one => one.volume === volume)?.message ?? null
    const isNewGroup = schedule.group && failure === null
    const isRecorded =
      failure === recordedIn(known?.failures) && unfrozen === recordedIn(known?.unfrozen)
    if (isRecorded && !isNewGroup) return
    const next = (old: ScheduleProgress | undefined, state: ClusterState) => {
      if (!allSchedules(state).some(one => scheduleKey(one) === key)) return undefined
      const selected = new Set<number | null>(selectedVolumes(state, schedule).map(one => one.id))
      const updated = (list: Failures = [], message: string | null) => {
        const others = list.filter(one => one.volume !== volume && selected.has(one.volume))
        return [...others, ...(message === null ? [] : [{ volume, message }])].slice(0, failuresMax)
      }
      const progress: ScheduleProgress = { ...old, failures: updated(old?.failures, failure) }
      if (unfrozen !== null || old?.unfrozen) progress.unfrozen = updated(old?.unfrozen, unfrozen)
      if (isNewGroup) progress.group = { taken_ms: nowMs, volumes: volumes.map(one => one.id) }
      return progress
    }
    await cluster.change(scheduleProgress.edit(key, next, schedule.owner))
  }

  async #report(schedule: NamedSchedule, code: string, text: string): Promise<void> {
    const { cluster, clock } = this.#context
    const key = `${scheduleKey(schedule)}/${code}`
    if (clock.monotonicMs() - (this.#reportedMs.get(key) ?? -Infinity) < reportGapMs) return
    this.#reportedMs.set(key, clock.monotonicMs())
    const state = await cluster.state()
    const { name, owner } = schedule
    // Its volume may have been purged meanwhile.
    if (owner !== undefined && !volumeWithId(state, owner)) return
    const subject = owner === undefined ? `schedule ${name}` : `volume ${owner}`
    const message = `schedule ${titleOf(state, schedule)} ${text}`
    await cluster.recordEvent({ severity: 'warn', code, subject, message })
  }
}

/**
 * Returns the name and the labels of the snapshots that the peer `peer` takes at the cluster time `nowMs`,
 * and the writes that queue their backups.
 */
function snapshotOf(
  { schedule, volumes }: Pick<Capture, 'schedule' | 'volumes'>,
  nowMs: number,
  peer: number,
): { name: string; labels: Labels; alongside?: Alongside } {
  const { name, target } = schedule
  const labels: Labels = isUnlabelled(schedule) ? {} : { [scheduleLabel]: name }
  if (target === null) return { name: `${name}-${timeStamp(nowMs)}`, labels }
  // The job reads the limit from the schedule, so that a change applies to a running backup.
  const request = { target, is_full: false, limit: null, peer, is_automatic: true } as const
  const { snapshot, writes } = newBackups(volumes, newBackupName(nowMs), request)
  return { name: snapshot, labels, alongside: writes }
}

function describe({ message, why, next }: ShoalError): string {
  const cause = why ? `${message}: ${why}` : message
  // Half of a command would mislead.
  const fits = next !== null && cause.length + next.length + 2 <= textLengthMax
  return (fits ? `${cause}; ${next}` : cause).slice(0, textLengthMax).toWellFormed()
}
