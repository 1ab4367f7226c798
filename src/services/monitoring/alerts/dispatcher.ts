// Watches the cluster's health and delivers the notifications (docs/internals/health.md). The leader commits
// each notification before it sends it, so that its successor neither repeats nor loses it. Without a
// quorum, one peer announces just that, and records it once it can.

import type { Clock } from '../../../common/clock.ts'
import type { Log } from '../../../common/log.ts'
import { type Loop, type Loops, stateAgeMsMax } from '../../../common/loop.ts'
import type { Random } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import {
  type AlertChange,
  type AlertNotification,
  type AlertTargetRecord,
  type ClusterState,
  peerName,
} from '../../../data/state.ts'
import { alertSenders } from '../../../state/documents/alert-urls.ts'
import type { StatusView } from '../../cluster/health/status.ts'
import type { PresenceOf } from '../../cluster/views.ts'
import {
  alertsOf,
  compareAlerts,
  compareHealth,
  quotingCause,
  recipientsOf,
  recordDelivery,
  Settling,
} from './changes.ts'
import { type Deliver, describeFailures } from './channels.ts'
import { messageOf } from './message.ts'
import { type Send, TargetQueue } from './target-queue.ts'

/** Configuration and dependencies of `AlertDispatcher`. */
export interface DispatcherInit {
  cluster: ClusterPort
  clock: Clock
  random: Random
  log: Log
  loops: Loops
  /** How long the health must stay the same before a change is announced. */
  settleMs: number
  selfId: () => number | null
  presenceOf: PresenceOf
  reasons: () => Promise<StatusView['reasons']>
  /** Returns the summary of the cluster's status, with which each alert message begins. */
  summary?: () => Promise<StatusView['summary']>
  deliver: Deliver
}

/** This peer's attempts to reach one target. */
interface Attempts {
  isBusy: boolean
  /** Identifies the channel, because a target can be replaced under its name. */
  channel: string
  queue: TargetQueue
}

const passMs = 2_000
/** The codes by which a peer reports that it reaches no leader. */
const outageCodes = ['no_leader', 'only_log_lost', 'addresses_changed']

/**
 * Sends the cluster's alerts. It keeps the timers for that, and the notification of an outage until
 * the cluster has recorded it.
 */
export class AlertDispatcher {
  readonly #init: DispatcherInit
  readonly #settling: Settling
  readonly #attempts = new Map<string, Attempts>()
  #outage: AlertNotification | null = null

  constructor(init: DispatcherInit) {
    this.#init = init
    this.#settling = new Settling(init.settleMs)
  }

  start(): Loop {
    return this.#init.loops.repeat('evaluate the alerts', passMs, () => this.pass())
  }

  /** Evaluates the health once, and starts the deliveries that are due. It does not await them. */
  async pass(): Promise<void> {
    const { cluster, selfId } = this.#init
    if (selfId() === null) return
    const state = await cluster.state(stateAgeMsMax)
    const isMember = !state.removed && !state.duplicate
    if (state.alerts.targets.length === 0 || !isMember) {
      this.#outage = null
      this.#settling.reset()
    } else if (!state.reachable) {
      await this.#watchOutage(state)
      if (this.#outage) this.#startDeliveries(state, [this.#outage])
    } else if (this.#outage) {
      await this.#recordOutage(state, this.#outage)
    } else if (state.is_leader) {
      this.#startDeliveries(state, state.alerts.notifications)
      await this.#watchHealth(state)
    } else {
      this.#settling.reset()
    }
  }

  async #watchHealth(state: ClusterState): Promise<void> {
    const { cluster, clock, reasons } = this.#init
    const [current, nowMs] = await Promise.all([reasons(), cluster.nowMs()])
    // The quorum was lost since `state` was read, which the next pass handles.
    if (current.some(one => outageCodes.includes(one.code))) return
    const difference = compareHealth(state.alerts, current, nowMs)
    if (!difference) return this.#settling.reset()
    const { active, changes } = difference
    if (!this.#settling.isDue(active, clock.monotonicMs())) return
    const notification = changes.length > 0 ? this.#notification(state, changes, nowMs) : null
    const expected = state.alerts.revision
    await cluster.compareAndSet({ type: 'record_alerts', expected, active, notification })
    this.#settling.reset()
  }

  async #watchOutage(state: ClusterState): Promise<void> {
    if (this.#outage) return
    const { cluster, clock, reasons } = this.#init
    const [current, nowMs] = await Promise.all([reasons(), cluster.nowMs()])
    // The outage is announced under its own code, even if the status lists it under a cause.
    const separated = current.map(one =>
      outageCodes.includes(one.code) ? quotingCause(current, one) : one,
    )
    const alerts = alertsOf(separated).filter(one => outageCodes.includes(one.code))
    const difference = compareAlerts({ ...state.alerts, active: [] }, alerts, nowMs)
    if (!difference || !this.#isSenderInOutage(state)) return this.#settling.reset()
    if (!this.#settling.isDue(alerts, clock.monotonicMs())) return
    this.#outage = this.#notification(state, difference.changes, nowMs)
    this.#settling.reset()
  }

  /**
   * Returns whether this peer must send the alerts while there is no leader. That is the task of
   * the oldest possible sender that still exchanges gossip.
   */
  #isSenderInOutage(state: ClusterState): boolean {
    const { selfId, presenceOf } = this.#init
    return alertSenders(state).find(peer => presenceOf(peer.id) === 'up')?.id === selfId()
  }

  /**
   * Records in the cluster state the alert that this peer has sent while there was no leader. The
   * leader then announces the end of that outage.
   */
  async #recordOutage({ alerts }: ClusterState, notification: AlertNotification): Promise<void> {
    const isSending = [...this.#attempts.values()].some(one => one.isBusy)
    if (isSending) return
    // An earlier proposal may have been committed although it timed out.
    if (alerts.notifications.every(one => one.id !== notification.id)) {
      const added = notification.changes.map(change => change.alert)
      const others = alerts.active.filter(one => added.every(alert => alert.code !== one.code))
      const record = { expected: alerts.revision, active: [...others, ...added], notification }
      await this.#init.cluster.compareAndSet({ type: 'record_alerts', ...record })
    }
    this.#outage = null
  }

  #notification(state: ClusterState, changes: AlertChange[], time_ms: number): AlertNotification {
    const pending = recipientsOf(state.alerts.targets, changes)
    return { id: this.#init.random.hex(16), time_ms, changes, pending }
  }

  /** Starts the deliveries that are due. A target that hangs delays no other. */
  #startDeliveries(state: ClusterState, notifications: readonly AlertNotification[]): void {
    const { clock, loops } = this.#init
    const { targets } = state.alerts
    for (const name of this.#attempts.keys())
      if (targets.every(one => one.name !== name)) this.#attempts.delete(name)
    for (const target of targets) {
      const attempts = this.#attemptsFor(target)
      const pending = notifications.filter(one => one.pending.includes(target.name))
      const ids = pending.map(one => one.id)
      if (attempts.isBusy || !attempts.queue.isDue(ids, clock.monotonicMs())) continue
      attempts.isBusy = true
      void loops
        .attempt('deliver the alerts', () => this.#deliver(state, target, pending, attempts.queue))
        .finally(() => {
          attempts.isBusy = false
        })
    }
  }

  #attemptsFor({ name, channel }: AlertTargetRecord): Attempts {
    const known = this.#attempts.get(name)
    if (known?.channel === JSON.stringify(channel)) return known
    // A webhook counts as one recipient.
    const queue = new TargetQueue(channel.kind === 'smtp' ? channel.to : [name])
    const fresh = { isBusy: false, channel: JSON.stringify(channel), queue }
    this.#attempts.set(name, fresh)
    return fresh
  }

  async #deliver(
    state: ClusterState,
    { name: target, channel, failure: knownFailure }: AlertTargetRecord,
    pending: AlertNotification[],
    queue: TargetQueue,
  ): Promise<void> {
    const { cluster, clock, log, deliver, selfId } = this.#init
    const sender = { cluster: state.name, peer: peerName(state, selfId()) }
    // A message without the answer is better than none.
    const summary = await this.#init.summary?.().catch(() => undefined)
    const send: Send = async (id, to) => {
      const message = messageOf(pending.find(one => one.id === id)!, sender, summary)
      const failures = await deliver(
        channel.kind === 'smtp' ? { ...channel, to } : channel,
        message,
      )
      const failure = describeFailures(failures)
      if (failure !== null)
        log.warn({ target, failure, subject: message.subject }, 'failed to deliver an alert')
      return failures
    }
    const ids = pending.map(one => one.id)
    const { finished, failures } = await queue.run(ids, send, () => clock.monotonicMs())
    const outage = pending.find(one => one === this.#outage)
    if (outage) {
      if (finished.length > 0) outage.pending = outage.pending.filter(one => one !== target)
      return
    }
    const record = (notification: string, failure: string | null) =>
      cluster.change(recordDelivery({ name: target, channel }, notification, failure))
    for (const id of finished) await record(id, null)
    // The record of a delivery also clears the target's failure.
    const failure = describeFailures(failures)
    if (failure !== null && (finished.length > 0 || failure !== knownFailure))
      await record(ids.at(-1)!, failure)
  }
}
