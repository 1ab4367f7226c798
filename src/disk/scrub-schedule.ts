// Connects the background scrubs of this peer's disks with the cluster state. It passes the operator's
// interval and window to the data process, which runs the scrubs, and records when each has finished.
import type { Clock } from '../common/clock.ts'
import { closedMinutes, minutesUntilOpen, parseDailyWindow } from '../common/daily-window.ts'
import type { Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { LocalDisk } from '../data/protocol.ts'
import type { ClusterState } from '../data/state.ts'
import { type DiskScrub, diskScrubs, scrubSettingsOf } from '../state/documents/scrub-records.ts'

/**
 * The interval between passes, which bounds how long a scrub continues after its window has closed.
 */
const passMs = 30_000
const passGapMs = 2_000
/**
 * The largest difference between two reported times of the same scrub. They differ slightly,
 * because two clocks are read for each.
 */
const toleranceMs = 5_000
/**
 * The time after which a disk that has never been scrubbed gets its scrub record in the cluster
 * state. The delay spares a new cluster those changes.
 */
const firstRecordMs = 600_000

/** The settings as `shoal cluster show` has them. Null is the default. */
export interface ScrubSettingsView {
  scrub_interval_ms: number | null
  scrub_window: string | null
}

/** The service for the schedule of background scrubs. */
export class ScrubSchedule {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #startedMs: number

  constructor(cluster: ClusterPort, clock: Clock) {
    this.#cluster = cluster
    this.#clock = clock
    this.#startedMs = clock.monotonicMs()
  }

  start(loops: Loops): void {
    loops.follow(this.#cluster, {
      task: 'schedule the scrubs',
      on: 'member',
      pass: state => this.pass(state).then(() => passMs),
      retryMs: passMs,
      gapMs: passGapMs,
    })
  }

  async show(): Promise<ScrubSettingsView> {
    const { interval_ms, window } = scrubSettingsOf(await this.#cluster.state())
    return { scrub_interval_ms: interval_ms ?? null, scrub_window: window ?? null }
  }

  /** Sends the settings to the data process, and records the scrubs that it has finished. */
  async pass(state: ClusterState): Promise<void> {
    const [local, nowMs] = await Promise.all([
      this.#cluster.data.request('disk.list', {}),
      this.#cluster.nowMs(),
    ])
    const settings = scrubSettingsOf(state)
    const window = settings.window === undefined ? null : parseDailyWindow(settings.window)
    await this.#cluster.data.request('disk.pace_scrubs', {
      interval_ms: settings.interval_ms ?? null,
      closed_minutes: window ? closedMinutes(window) : 0,
      wait_ms: window ? 60_000 * minutesUntilOpen(window, nowMs) : 0,
    })
    const writes = (current: ClusterState) => this.#writes(current, local, nowMs)
    if (writes(state).length > 0) await this.#cluster.change(writes)
  }

  #writes(state: ClusterState, local: readonly LocalDisk[], nowMs: number) {
    const records = diskScrubs.all(state)
    const existing = new Set(state.disks.map(disk => `${disk.id}`))
    const isSettled = this.#clock.monotonicMs() - this.#startedMs >= firstRecordMs
    const newRecord = ({ disk_id, scrubbed_ago_ms: agoMs }: LocalDisk): DiskScrub | null => {
      const old = records.get(`${disk_id}`)
      if (agoMs === undefined)
        return !old && isSettled ? { since_ms: nowMs, is_scrubbed: false } : null
      const isKnown = old?.is_scrubbed && Math.abs(nowMs - agoMs - old.since_ms) < toleranceMs
      return isKnown ? null : { since_ms: nowMs - agoMs, is_scrubbed: true }
    }
    const updates = local.flatMap(disk => {
      const record = existing.has(`${disk.disk_id}`) ? newRecord(disk) : null
      return record ? [diskScrubs.write(state, `${disk.disk_id}`, record)] : []
    })
    const removed = state.is_leader ? [...records.keys()].filter(id => !existing.has(id)) : []
    return [...updates, ...removed.map(id => diskScrubs.write(state, id, undefined))]
  }
}
