// Decides what to announce: it compares the cluster's health with the alerts that have been sent.
// Everything here is pure, and `AlertDispatcher` acts on the results.

import { isDeepStrictEqual } from 'node:util'
import { briefOf, incidentsOf } from '../../../common/incidents.ts'
import type {
  AlertChange,
  AlertRecord,
  AlertSilence,
  AlertsRecord,
  AlertTargetRecord,
} from '../../../data/state.ts'
import type { Decide, Writes } from '../../../data/transaction.ts'
import type { StatusView } from '../../cluster/health/status.ts'

/** The most findings with one code that an alert quotes. */
const quotedMax = 5
/**
 * The longest text of an alert, in characters. At three bytes per character, this stays within the
 * limit of the cluster state.
 */
const textLengthMax = 680
/**
 * The longest delay of an alert while the health keeps changing, as a multiple of the settling
 * time.
 */
const settleTimesMax = 4

/** The alerts to record, and the changes among them that the targets should receive. */
export interface Difference {
  active: AlertRecord[]
  changes: AlertChange[]
}

type Reasons = StatusView['reasons']
type Reason = Reasons[number]

/**
 * Compares the health with the recorded alerts at the cluster time `nowMs`, like `compareAlerts`. An alert
 * that has become the consequence of another is not announced as cleared while it lasts.
 */
export function compareHealth(
  recorded: Pick<AlertsRecord, 'active' | 'silences'>,
  all: Reasons,
  nowMs: number,
): Difference | null {
  const isSilent = (reason: Reason) => isSilenced(recorded.silences, reason.code, nowMs)
  const reasons = all.map(reason => {
    const isUnplanned = causeOf(all, reason)?.planned && !reason.planned
    return isUnplanned || isSilent(reason) ? withoutCause(reason) : reason
  })
  // An error also has a record of its own, so that its end is announced, and no silent cause hides it.
  const errors = reasons.filter(one => one.cause !== undefined && one.severity === 'error')
  const current = alertsOf([...reasons, ...errors.map(withoutCause)])
  const isHeld = (one: Reason) => one.planned || (one.cause !== undefined && !errors.includes(one))
  const difference = compareAlerts(recorded, current, nowMs, codesWhere(reasons, isHeld))
  if (!difference) return null
  const raised = new Set(difference.changes.map(change => change.alert.code))
  const quoted = codesWhere(reasons, one => raised.has(causeOf(reasons, one)?.code ?? ''))
  return { ...difference, changes: difference.changes.filter(one => !quoted.has(one.alert.code)) }
}

/** Returns a problem with its cause quoted in the message, and with the next step of that cause. */
export function quotingCause(reasons: Reasons, reason: Reason): Reason {
  const cause = causeOf(reasons, reason)
  if (!cause) return reason
  const { code, severity, message } = reason
  return {
    code,
    severity,
    message: `${message}\ncause: ${cause.message}`,
    next: briefOf(cause).next,
  }
}

/** Returns the reason as one that follows from no other. */
function withoutCause({ cause: _, ...alone }: Reason): Reason {
  return alone
}

function causeOf(reasons: Reasons, { cause }: Reason): Reason | undefined {
  return cause === undefined ? undefined : reasons[cause]
}

/**
 * Returns one alert for each code among the causes of the warnings and errors. An alert quotes only
 * those of its consequences that are errors.
 */
export function alertsOf(reasons: Reasons): AlertRecord[] {
  const problems = incidentsOf(reasons).filter(one => one.severity !== 'ok')
  return [...Map.groupBy(problems, one => one.code)].map(([code, all]) => {
    const quoted = all.slice(0, quotedMax)
    const omitted = all.length > quotedMax ? [`and ${all.length - quotedMax} more`] : []
    const following = all
      .flatMap(one => one.consequences)
      .filter(one => one.severity === 'error')
      .map(one => `- ${one.code}: ${one.message}`)
    return {
      code,
      severity: all.some(one => one.severity === 'error') ? 'error' : 'warn',
      count: all.length,
      message: joined([...quoted.map(one => one.message), ...omitted, ...following]),
      next: joined(quoted.map(one => briefOf(one).next)),
    }
  })
}

/** Returns the codes whose findings are all explained by maintenance. */
export function plannedCodes(reasons: Reasons): Set<string> {
  return codesWhere(reasons, one => one.planned === true)
}

/** Returns the codes whose findings all follow from one that is at least as severe, and is not planned. */
export function coveredCodes(reasons: Reasons): Set<string> {
  return codesWhere(reasons, reason => {
    const cause = causeOf(reasons, reason)
    return (
      cause !== undefined && !cause.planned && [reason.severity, 'error'].includes(cause.severity)
    )
  })
}

function codesWhere(reasons: Reasons, holds: (reason: Reason) => boolean): Set<string> {
  const byCode = [...Map.groupBy(reasons, one => one.code)]
  return new Set(byCode.filter(([, all]) => all.every(holds)).map(([code]) => code))
}

function joined(lines: string[]): string {
  return [...new Set(lines)].join('\n').slice(0, textLengthMax).toWellFormed()
}

/** Returns whether a silence covers `code` at the cluster time `nowMs`. */
export function isSilenced(
  silences: readonly AlertSilence[],
  code: string,
  nowMs: number,
): boolean {
  return silences.some(one => one.until_ms > nowMs && (one.code ?? code) === code)
}

/**
 * Compares the `current` alerts with the recorded ones, and returns null if they agree. A silenced
 * code keeps its record, so whatever has changed is announced when the silence ends. An improvement
 * is recorded without a change, so that a relapse is announced. The `held` codes are treated like
 * silenced ones.
 */
export function compareAlerts(
  { active: recorded, silences }: Pick<AlertsRecord, 'active' | 'silences'>,
  current: readonly AlertRecord[],
  nowMs: number,
  held: ReadonlySet<string> = new Set(),
): Difference | null {
  const isFrozen = ({ code }: AlertRecord) => held.has(code) || isSilenced(silences, code, nowMs)
  const active = [...recorded.filter(isFrozen), ...current.filter(one => !isFrozen(one))]
  if (signatureOf(active) === signatureOf(recorded)) return null
  const changes: AlertChange[] = []
  for (const alert of active) {
    const before = recorded.find(one => one.code === alert.code)
    if (!before) changes.push({ kind: 'appeared', alert })
    else if (alert.count > before.count || rankOf(alert) > rankOf(before))
      changes.push({ kind: 'worsened', alert })
  }
  changes.sort((a, b) => rankOf(b.alert) - rankOf(a.alert))
  const cleared = recorded.filter(before => active.every(one => one.code !== before.code))
  for (const alert of cleared) changes.push({ kind: 'cleared', alert })
  return { active, changes }
}

/** Identifies a set of alerts regardless of their texts, in which figures and times keep changing. */
export function signatureOf(alerts: readonly AlertRecord[]): string {
  const parts = alerts.map(({ code, severity, count }) => `${code} ${severity} ${count}`)
  return parts.sort().join()
}

/** Returns the names of the targets that ask for any of the changes. */
export function recipientsOf(
  targets: readonly AlertTargetRecord[],
  changes: readonly AlertChange[],
): string[] {
  const isWanted = (target: AlertTargetRecord) =>
    changes.some(({ alert }) => rankOf(alert) >= rankOf(target))
  return targets.filter(isWanted).map(target => target.name)
}

function rankOf({ severity }: Pick<AlertRecord, 'severity'>): number {
  return ['info', 'warn', 'error'].indexOf(severity)
}

/** Delays an announcement until the health stops changing, so that one failure is one message. */
export class Settling {
  readonly #settleMs: number
  #waiting: { signature: string; firstMs: number; latestMs: number } | null = null

  constructor(settleMs: number) {
    this.#settleMs = settleMs
  }

  /** Notes the alerts that are awaiting their announcement, and returns whether it is due. */
  isDue(alerts: readonly AlertRecord[], monotonicMs: number): boolean {
    const signature = signatureOf(alerts)
    const { firstMs = monotonicMs } = this.#waiting ?? {}
    if (this.#waiting?.signature !== signature)
      this.#waiting = { signature, firstMs, latestMs: monotonicMs }
    const hasSettled = monotonicMs - this.#waiting.latestMs >= this.#settleMs
    return hasSettled || monotonicMs - firstMs >= settleTimesMax * this.#settleMs
  }

  /** Forgets the running delay. Call it when nothing is awaiting an announcement. */
  reset(): void {
    this.#waiting = null
  }
}

/** Returns the transaction that records the result of a delivery, unless its target has been replaced. */
export function recordDelivery(
  { name, channel }: Pick<AlertTargetRecord, 'name' | 'channel'>,
  notification: string,
  failure: string | null,
): Decide<Writes> {
  return ({ alerts }) => {
    const isSame = isDeepStrictEqual(
      alerts.targets.find(one => one.name === name)?.channel,
      channel,
    )
    return isSame ? { type: 'record_alert_delivery', target: name, notification, failure } : []
  }
}
