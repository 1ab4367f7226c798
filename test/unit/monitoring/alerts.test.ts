// Tests what is announced, and by which peer. The dispatchers share the real state machine.

import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { AlertChannel } from '../../../src/data/state.ts'
import {
  alertsOf,
  compareAlerts,
  Settling,
} from '../../../src/services/monitoring/alerts/changes.ts'
import {
  checkChannel,
  type DeliveryFailure,
  describeChannel,
  greetingName,
} from '../../../src/services/monitoring/alerts/channels.ts'
import { AlertDispatcher } from '../../../src/services/monitoring/alerts/dispatcher.ts'
import { applyCommand, changesThrough } from '../../helpers/fixtures/apply-command.ts'
import { addPeer, emptyState } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const test = suite('alerts')

function reason(code: string, severity: 'ok' | 'warn' | 'error' = 'warn') {
  return { code, severity, message: `${code} happened`, next: 'act' }
}

/** Three peers with one target. A test edits the public fields and lets time pass. */
class Scene {
  readonly clock = new SteppedClock(1_000)
  readonly state = emptyState()
  readonly sent: string[] = []
  up = [1, 2, 3]
  leader: number | null = 1
  reasons: ReturnType<typeof reason>[] = []
  /** The reasons while there is no leader. */
  outage: (ReturnType<typeof reason> & { cause?: number })[] = [reason('no_leader', 'error')]
  lastText = ''
  failure: string | null = null
  attempts = 0
  /** Returns the failures of one message, unless `failure` is set. */
  reply = (_subject: string, _to: string[]): DeliveryFailure[] => []

  constructor(channel: AlertChannel = { kind: 'webhook', url: 'https://host/secret' }) {
    for (const id of this.up) addPeer(this.state, `p${id}`)
    const target = { name: 'ops', channel, severity: 'warn', failure: null } as const
    applyCommand(this.state, { type: 'add_alert_target', target })
    for (const id of this.up) this.#start(id)
  }

  /** Returns what is sent in the next minutes, as `PEER SUBJECT`, or for a mail as `RECIPIENT SUBJECT`. */
  async messages(): Promise<string[]> {
    await this.clock.pass(120_000)
    return this.sent.splice(0)
  }

  #start(id: number): void {
    const cluster = {
      state: async () => {
        if (!this.up.includes(id)) throw new Error('the peer is down')
        const status = { reachable: this.leader !== null, is_leader: this.leader === id }
        return { ...structuredClone(this.state), ...status }
      },
      nowMs: async () => this.state.time_ms,
      ...changesThrough(
        async () => this.state,
        command => {
          if (this.leader === null) throw new Error('there is no quorum')
          if ('rejected' in applyCommand(this.state, command)) throw new Error('rejected')
        },
      ),
    }
    new AlertDispatcher({
      cluster: cluster as unknown as ClusterPort,
      clock: this.clock,
      random: seededRandom(id),
      log: pino({ level: 'silent' }),
      loops: new Loops(this.clock, pino({ level: 'silent' })),
      settleMs: 15_000,
      selfId: () => id,
      presenceOf: peer => (this.up.includes(peer) ? 'up' : 'down'),
      reasons: async () => (this.leader === null ? this.outage : this.reasons),
      deliver: async (channel, { peer, subject, text }) => {
        this.lastText = text
        this.attempts++
        if (this.failure !== null) return [{ why: this.failure, isRefusal: false }]
        const to = channel.kind === 'smtp' ? channel.to : [peer]
        const failures = this.reply(subject, to)
        for (const one of to.filter(one => failures.every(f => (f.recipient ?? one) !== one)))
          this.sent.push(`${one} ${subject.replace(/^\[.*\] /, '')}`)
        return failures
      },
    }).start()
  }
}

test('the changes of one failure are one message, which a new leader does not repeat', async () => {
  const scene = new Scene()
  scene.reasons = [reason('peer_down')]
  await scene.clock.pass(8_000)
  scene.reasons.push(reason('degraded'), reason('single_voter', 'ok'))
  assert.equal(await scene.messages(), ['p1 WARNING: peer_down, degraded'])
  scene.leader = 2
  assert.equal(await scene.messages(), [])
  scene.reasons = []
  assert.equal(await scene.messages(), ['p2 CLEARED: peer_down, degraded'])
})

test('one peer announces a lost quorum, and the next leader its end', async () => {
  const scene = new Scene()
  Object.assign(scene, { up: [2, 3], leader: null })
  assert.equal(await scene.messages(), ['p2 ERROR: no_leader'])
  Object.assign(scene, { up: [1, 2, 3], leader: 3 })
  assert.equal(await scene.messages(), ['p3 CLEARED: no_leader'])
  scene.leader = null
  await scene.clock.pass(6_000)
  scene.leader = 1
  assert.equal(await scene.messages(), [], 'an election is not announced')
})

test('the alert about a lost quorum names its cause, and has the step for that', async () => {
  const scene = new Scene()
  scene.leader = null
  scene.outage = [
    { ...reason('no_leader', 'error'), next: 'check the network', cause: 1 },
    { ...reason('system_disk_failed', 'error'), next: 'check the disk' },
  ]
  assert.equal(await scene.messages(), ['p1 ERROR: no_leader'])
  assert.match(scene.lastText, /system_disk_failed happened\nnext: check the disk/)
})

test('a failed delivery is retried with backoff, in order, also by the next leader', async () => {
  const scene = new Scene()
  Object.assign(scene, { failure: 'refused', reasons: [reason('degraded')] })
  await scene.messages()
  assert.is(scene.attempts, 5)
  assert.is(scene.state.alerts.targets[0]!.failure, 'refused')
  scene.reasons = []
  await scene.messages()
  Object.assign(scene, { failure: null, leader: 2 })
  assert.equal(await scene.messages(), ['p2 WARNING: degraded', 'p2 CLEARED: degraded'])
  assert.is(scene.state.alerts.targets[0]!.failure, null)
})

test('a refused alert lets later ones pass, and is given up only if one of them is accepted', async () => {
  const scene = new Scene()
  const refusal = [{ why: 'status 400', isRefusal: true }]
  const change = (...codes: string[]) => {
    scene.reasons = codes.map(code => reason(code))
    return scene.messages()
  }
  scene.reply = subject => (subject.includes('poison') ? refusal : [])
  assert.equal(await change('poison'), [])
  assert.equal(await change('poison', 'a'), ['p1 WARNING: a'])
  assert.equal(
    scene.state.alerts.notifications.flatMap(one => one.pending),
    [],
  )
  scene.reply = () => refusal
  assert.equal([await change('poison', 'a', 'b'), await change('poison', 'a')], [[], []])
  assert.is(scene.state.alerts.targets[0]!.failure, 'status 400')
  scene.reply = () => []
  const repaired = await change('poison', 'a', 'c')
  assert.equal(repaired, ['p1 WARNING: b', 'p1 CLEARED: b', 'p1 WARNING: c'])
})

test('a deferred recipient gets its mails later, delays no other, and is named', async () => {
  const to = ['ops@x', 'oncall@x', 'typo@x']
  const scene = new Scene({ kind: 'smtp', url: 'smtp://host', from: 'a@x', to })
  let failures = [
    { why: 'status 450', recipient: 'oncall@x', isRefusal: false },
    { why: 'status 550', recipient: 'typo@x', isRefusal: true },
  ]
  scene.reply = (_, recipients) => failures.filter(one => recipients.includes(one.recipient))
  const failure = () => scene.state.alerts.targets[0]!.failure
  scene.reasons = [reason('degraded')]
  assert.equal(await scene.messages(), ['ops@x WARNING: degraded'])
  scene.reasons = []
  assert.equal(await scene.messages(), ['ops@x CLEARED: degraded'])
  assert.is(failure(), 'status 450 for oncall@x; status 550 for typo@x')
  failures = failures.slice(1)
  await scene.clock.pass(300_000)
  const late = ['oncall@x WARNING: degraded', 'oncall@x CLEARED: degraded']
  assert.equal(await scene.messages(), late)
  assert.is(failure(), 'status 550 for typo@x')
  assert.equal(
    scene.state.alerts.notifications.flatMap(one => one.pending),
    [],
  )
})

test('a mail server is greeted with a full name', () => {
  const names = ['p1', 'p1.lan', 'localhost.localdomain'].map(one => greetingName(one, 'x.org'))
  assert.equal(names, ['p1.x.org', 'p1.lan', 'shoal.x.org'])
})

test('a silence postpones the changes of its code only', async () => {
  const scene = new Scene()
  const silence = { type: 'silence_alerts', code: 'degraded', reason: '' } as const
  applyCommand(scene.state, { ...silence, for_ms: 3_600_000 })
  scene.reasons = [reason('degraded'), reason('peer_down')]
  assert.equal(await scene.messages(), ['p1 WARNING: peer_down'])
  scene.state.time_ms += 3_600_001
  assert.equal(await scene.messages(), ['p1 WARNING: degraded'])
})

test('a code worsens by its severity or its count, and improves without a message', () => {
  const kinds = (before: ReturnType<typeof reason>[], after: typeof before) =>
    compareAlerts({ active: alertsOf(before), silences: [] }, alertsOf(after), 0)?.changes.map(
      change => change.kind,
    )
  const [warning, error] = [reason('a'), reason('a', 'error')]
  assert.equal(kinds([warning], [error]), ['worsened'])
  assert.equal(kinds([warning], [warning, warning]), ['worsened'])
  assert.equal(kinds([warning, warning], [warning]), [])
  assert.is(kinds([warning], [{ ...warning, message: 'other figures' }]), undefined)
})

test('a health that keeps changing is announced after four settling times', () => {
  const settling = new Settling(10)
  const due = [0, 9, 18, 27, 36, 45].map(ms => settling.isDue(alertsOf([reason(`c${ms}`)]), ms))
  assert.equal(due, [false, false, false, false, false, true])
})

test('neither the description of a target nor an error quotes its URL', () => {
  const webhook = (url: string) => ({ kind: 'webhook', url }) as const
  assert.is(describeChannel(webhook('https://u:secret@host:8/secret?secret')), 'https://host:8')
  for (const url of ['secret', 'ftp://host/secret', 'https://u:%secret@host'])
    assert.throws(
      () => checkChannel(webhook(url)),
      (error: Error) => !JSON.stringify({ ...error, text: error.message }).includes('secret'),
    )
  const mail = { kind: 'smtp' as const, url: 'smtp://host', from: 'a@b', to: ['c@d\r\nBcc: e@f'] }
  assert.throws(() => checkChannel(mail), /invalid mail address/)
})

test.run()
