// Tests the rule for restarts, the probes on real sockets and processes, and the choice of a unit's helpers.
import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { commandAttempt, connectionAttempt } from '../../../src/services/failover/probe.ts'
import { type Observation, Supervisor } from '../../../src/services/failover/supervisor.ts'
import {
  findMembers,
  parseUnit,
  tellingLines,
} from '../../../src/services/failover/workloads/systemd.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('supervision')

/** A supervisor that judges once a second. */
class Judged {
  readonly supervisor = new Supervisor(10_000)
  seconds = 0

  /** Returns each verdict with the second at which it first came. It ends with the first action. */
  observe(state: Observation['state'], secondsMax: number, mayAct = true): string {
    const verdicts = new Map<string, number>()
    for (let second = 0; second < secondsMax; second++) {
      const verdict = this.supervisor.judge({ state, why: '' }, 1_000 * this.seconds++, mayAct)
      if (!verdicts.has(verdict)) verdicts.set(verdict, second)
      if (verdict === 'restart' || verdict === 'give_up') break
    }
    return [...verdicts].flat().join(' ')
  }
}

test('a server is restarted twice within five minutes, and then given up', () => {
  const one = new Judged()
  const crash = () => one.observe('ended', 1)
  assert.equal(
    [crash(), crash(), crash(), crash()],
    ['restart 0', 'restart 0', 'give_up 0', 'give_up 0'],
  )
  one.observe('healthy', 300)
  assert.is(crash(), 'restart 0')
})

test('a failing probe is tolerated for 20 s, but for ten minutes after a start', () => {
  const one = new Judged()
  assert.is(one.observe('unresponsive', 700), 'wait 0 restart 600')
  one.observe('healthy', 1)
  assert.is(one.observe('unresponsive', 700), 'serve 0 wait 5 restart 20')
})

test('a start that hangs is given up after an hour, and the next one gets twice as long', () => {
  const one = new Judged()
  assert.is(one.observe('changing', 9_000), 'wait 0 give_up 3600')
  assert.is(one.observe('changing', 9_000), 'wait 0 give_up 7200')
  one.observe('healthy', 1)
  assert.is(one.observe('changing', 9_000, false), 'wait 0')
})

test('the time without a leader does not count against a server', () => {
  const one = new Judged()
  one.observe('healthy', 1)
  one.observe('unresponsive', 15)
  one.seconds += 30
  assert.is(one.observe('unresponsive', 700), 'serve 0 wait 5 restart 20')
})

test('maintenance delays a restart, and the operator can prevent it', () => {
  assert.is(new Judged().observe('in_maintenance', 700), 'wait 0 restart 600')
  assert.is(new Judged().observe('ended', 700, false), 'wait 0')
})

test('a stop for maintenance is no failure, but a crash after it is', () => {
  for (const [state, mayAct] of [
    ['in_maintenance', true],
    ['ended', false],
  ] as const) {
    const one = new Judged()
    const crash = () => one.observe('ended', 1)
    assert.equal([crash(), crash()], ['restart 0', 'restart 0'])
    assert.is(one.observe(state, 30, mayAct), 'wait 0')
    assert.equal([crash(), crash()], ['restart 0', 'give_up 0'])
  }
})

test('a server that works again after maintenance has no excuse for a later crash', () => {
  const one = new Judged()
  const crash = () => one.observe('ended', 1)
  assert.equal([crash(), crash()], ['restart 0', 'restart 0'])
  one.observe('in_maintenance', 30)
  one.observe('healthy', 1)
  assert.is(crash(), 'give_up 0')
})

test('a connection counts only if the server itself reacts to it', async () => {
  const attempt = async (react: (socket: Socket) => unknown, timeoutMs = hangGuardMs) => {
    const sockets: Socket[] = []
    const server = createServer({ allowHalfOpen: true }, socket => {
      sockets.push(socket.on('error', () => undefined))
      react(socket)
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const { port } = server.address() as AddressInfo
    const result = await connectionAttempt({ host: '127.0.0.1', port })(timeoutMs)
    for (const socket of sockets) socket.destroy()
    server.close()
    return result
  }
  assert.is(await attempt(socket => socket.write('220 hello')), null)
  assert.is(await attempt(socket => socket.resume().on('end', () => socket.end())), null)
  assert.match(`${await attempt(() => undefined, 100)}`, 'does not answer')
  const refused = await connectionAttempt({ host: '127.0.0.1', port: 1 })(hangGuardMs)
  assert.match(`${refused}`, 'accepts no connection (ECONNREFUSED)')
})

test('a command must exit with 0 in time', async () => {
  assert.is(await commandAttempt('p', 'true')(hangGuardMs), null)
  assert.match(`${await commandAttempt('p', 'exit 3')(hangGuardMs)}`, 'fails with status 3')
  assert.is(await commandAttempt('p', 'sleep 600')(100), 'the probe p does not finish')
})

test('the explanation of a failure prefers the lines with an error', () => {
  const postgres = `Error: pg_ctl start exited with status 1:
2027-01-03 09:43:30 GMT [2301] FATAL:  configuration file "x.conf" contains errors
pg_ctl: could not start server
Examine the log output.\n`
  assert.equal(tellingLines(postgres), ['FATAL:  configuration file "x.conf" contains errors'])
  assert.equal(tellingLines('one\ntwo\nthree\n'), ['two', 'three'])
})

test('a dependency belongs to a service only if nothing else wants it', async () => {
  const units: Record<string, string> = {
    'app.service':
      'Requires=worker.service redis.service sysinit.target\nWants=early.service bus.service',
    'worker.service': 'RequiredBy=app.service\nTriggeredBy=worker.socket\nRequires=worker.socket',
    'worker.socket': 'RequiredBy=worker.service\nTriggers=worker.service',
    'redis.service':
      'RequiredBy=app.service\nWantedBy=multi-user.target\nWants=redis-tuning.service',
    'redis-tuning.service': 'WantedBy=redis.service',
    'other.service': 'Wants=worker.service',
    'early.service': 'WantedBy=app.service\nDefaultDependencies=no',
    'bus.service': 'WantedBy=app.service\nBusName=org.example',
  }
  const show = async (names: readonly string[]) =>
    names.map(id => parseUnit(`Id=${id}\nLoadState=loaded\nDefaultDependencies=yes\n${units[id]}`))
  const membersBeside = async (...foreign: string[]) =>
    (await findMembers(['app.service'], foreign, show)).map(one => one.Id)
  assert.equal(await membersBeside(), ['app.service', 'worker.service', 'worker.socket'])
  assert.equal(await membersBeside('other.service'), ['app.service'])
})

test.run()
