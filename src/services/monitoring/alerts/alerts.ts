// Implements the `shoal alert` operations: targets, tests and silences. The API routes call this
// service; `AlertDispatcher` sends the alerts themselves.

import { isDeepStrictEqual } from 'node:util'
import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import { checkHealthCode } from '../../../common/health-codes.ts'
import { checkName } from '../../../common/names.ts'
import type { Random } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import type {
  AlertChannel,
  AlertsRecord,
  AlertTargetRecord,
  ClusterState,
} from '../../../data/state.ts'
import { recordDelivery } from './changes.ts'
import { adviceOn, checkChannel, describeChannel, describeFailures } from './channels.ts'
import { messageOf, summarize } from './message.ts'
import type { AlertTargetSchema } from './schemas.ts'
import type { SealedUrls } from './sealed-urls.ts'

/** Parameters of `shoal alert target add`. Exactly one of `webhook` and `smtp` is a URL. */
export interface NewAlertTarget {
  name: string
  webhook: string | null
  smtp: string | null
  from: string | null
  to: string[]
  severity: 'warn' | 'error'
}

/** A target without its secrets. `pending` counts the notifications that it has yet to receive. */
export type AlertTargetView = Static<typeof AlertTargetSchema>

/** The output of `shoal alert list`. Times are ISO 8601 strings, and a null code means all codes. */
export interface AlertsView {
  silences: { code: string | null; until: string; reason: string }[]
  notifications: { id: string; time: string; summary: string; pending: string[] }[]
}

/** The alert service. Methods that take a name throw `not_found` for an unknown target. */
export class Alerts {
  readonly #cluster: ClusterPort
  readonly #init: { urls: SealedUrls; random: Random; peerName: string }

  constructor(cluster: ClusterPort, init: { urls: SealedUrls; random: Random; peerName: string }) {
    this.#cluster = cluster
    this.#init = init
  }

  async targets(): Promise<AlertTargetView[]> {
    const { alerts } = await this.#cluster.state()
    return alerts.targets.map(target => targetView(alerts, target))
  }

  /**
   * Adds a webhook or a mail server to which alerts are sent.
   * @throws ShoalError `bad_request` for an invalid address; `exists` if the name is taken, unless
   *   `replace` is set.
   */
  async addTarget(wanted: NewAlertTarget, replace = false): Promise<AlertTargetView> {
    const name = checkName('alert target', wanted.name)
    const channel = checkChannel(channelOf(wanted))
    const findReplaced = ({ alerts }: ClusterState) => {
      const old = alerts.targets.find(one => one.name === name)
      if (!old || replace) return old
      throw new ShoalError('exists', `alert target ${name} already exists`, {
        next: 'choose another name, or add --replace',
      })
    }
    findReplaced(await this.#cluster.state())
    const sealed = await this.#init.urls.seal(channel)
    const target = { name, channel: sealed, severity: wanted.severity, failure: null }
    const { old, view } = await this.#cluster.change(state => {
      const old = findReplaced(state)
      const removal: Command[] = old ? [{ type: 'remove_alert_target', name }] : []
      return {
        writes: [...removal, { type: 'add_alert_target', target }],
        reply: after => ({ old, view: targetView(after.state.alerts, target) }),
      }
    })
    if (old) await this.#init.urls.forget(old.channel)
    return view
  }

  /**
   * Returns whether an alert target with exactly these settings exists. It compares the URL too,
   * which no reply shows.
   * @throws ShoalError `bad_request` as `addTarget`.
   */
  async hasEqualTarget(wanted: NewAlertTarget): Promise<boolean> {
    const channel = checkChannel(channelOf(wanted))
    const { alerts } = await this.#cluster.state()
    const found = alerts.targets.find(one => one.name === checkName('alert target', wanted.name))
    const sorted = (one: AlertChannel) => ('to' in one ? { ...one, to: one.to.toSorted() } : one)
    if (found?.severity !== wanted.severity) return false
    return isDeepStrictEqual(sorted(await this.#init.urls.open(found.channel)), sorted(channel))
  }

  async removeTarget(name: string): Promise<void> {
    const channel = await this.#cluster.change(state => {
      const { channel } = findTarget(state.alerts, name)
      return { writes: { type: 'remove_alert_target', name }, reply: () => channel }
    })
    await this.#init.urls.forget(channel)
  }

  /**
   * Sends a test message from this peer. A failure marks the target as failed. A success ends that
   * if the target has nothing pending, because no retry would.
   * @throws ShoalError `refused` if the delivery fails for any recipient.
   */
  async test(name: string): Promise<void> {
    const { urls, random, peerName: peer } = this.#init
    const [state, time_ms] = await Promise.all([this.#cluster.state(), this.#cluster.nowMs()])
    const target = findTarget(state.alerts, name)
    const channel = await urls.open(target.channel)
    const test = { id: random.hex(16), time_ms, changes: [] }
    const message = messageOf(test, { cluster: state.name, peer })
    const failure = describeFailures(await urls.deliver(channel, message))
    const isRetried = targetView(state.alerts, target).pending > 0
    if (failure !== target.failure && (failure !== null || !isRetried) && state.reachable)
      await this.#cluster.change(recordDelivery(target, test.id, failure))
    if (failure === null) return
    const isAboutTls = channel.kind === 'smtp' && /certificate|STARTTLS/.test(failure)
    const hint = isAboutTls
      ? '; for a relay without a login or a certificate, end the URL in ?tls=optional'
      : ''
    throw new ShoalError('refused', `peer ${peer} cannot deliver to alert target ${name}`, {
      why: failure,
      next: `${adviceOn(failure, channel)}; to correct the address, add the target again with --replace${hint}`,
    })
  }

  /** Returns the silences that have not ended, and the latest notifications, oldest first. */
  async list(): Promise<AlertsView> {
    const [{ alerts }, nowMs] = await Promise.all([this.#cluster.state(), this.#cluster.nowMs()])
    const iso = (ms: number) => new Date(ms).toISOString()
    return {
      silences: alerts.silences
        .filter(one => one.until_ms > nowMs)
        .map(({ code, until_ms, reason }) => ({ code, until: iso(until_ms), reason })),
      notifications: alerts.notifications.map(({ id, time_ms, changes, pending }) => ({
        id,
        time: iso(time_ms),
        summary: summarize(changes),
        pending,
      })),
    }
  }

  /**
   * Silences `code`, or all codes if it is null. A `for_ms` of 0 ends that silence.
   * @throws ShoalError `usage` for an unknown code, unless another version has silenced it.
   */
  async silence(request: { code: string | null; for_ms: number; reason: string }) {
    await this.#cluster.change(({ alerts }) => {
      const isSilenced = alerts.silences.some(one => one.code === request.code)
      if (request.code !== null && !isSilenced) checkHealthCode(request.code)
      return { type: 'silence_alerts', ...request }
    })
    return (await this.list()).silences
  }
}

function channelOf({ webhook, smtp, from, to }: NewAlertTarget): AlertChannel {
  const hasAddresses = from !== null || to.length > 0
  if (webhook !== null && smtp === null && !hasAddresses) return { kind: 'webhook', url: webhook }
  if (smtp !== null && webhook === null) return { kind: 'smtp', url: smtp, from: from ?? '', to }
  throw new ShoalError('bad_request', 'an alert target is either a webhook or a mail server', {
    next: 'give only --webhook, or --smtp with --from and --to',
  })
}

function findTarget({ targets }: AlertsRecord, name: string): AlertTargetRecord {
  const found = targets.find(one => one.name === name)
  if (found) return found
  throw new ShoalError('not_found', `alert target ${name} does not exist`, {
    next: 'list the targets: shoal alert target list',
  })
}

function targetView(alerts: AlertsRecord, target: AlertTargetRecord): AlertTargetView {
  const { name, channel, severity, failure } = target
  const pending = alerts.notifications.filter(one => one.pending.includes(name)).length
  const destination = describeChannel(channel)
  return { name, kind: channel.kind, destination, severity, pending, failure }
}
