// Tests how the control process starts the data process and stays connected to it.
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Clock, poll, systemClock } from '../../../src/common/clock.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { createLog } from '../../../src/common/log.ts'
import { DataLink, type DataRunner } from '../../../src/daemon/data-process/link.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { PretendData } from '../../helpers/pretend-data.ts'

const link = suite('data link')
const dir = mkdtempSync(join(tmpdir(), 'shoal-link-'))
const log = createLog('error')
let sockets = 0

/** Replaces process management by running a fake data process inside the test process. */
class FakeRunner implements DataRunner {
  readonly pid = null
  starts = 0
  signals: string[] = []
  data: PretendData | undefined
  readonly #socketPath: string

  constructor(socketPath: string) {
    this.#socketPath = socketPath
  }

  isAlive(): boolean {
    return this.data !== undefined
  }

  start(): void {
    this.starts++
    this.data = new PretendData()
    this.data.overrides.set('shutdown', () => void this.die())
    void this.data.listen(this.#socketPath)
  }

  lastLogLine(): string {
    return 'no room for it'
  }

  signal(signal: string): boolean {
    this.signals.push(signal)
    void this.die()
    return true
  }

  async die(): Promise<void> {
    const data = this.data
    this.data = undefined
    await data?.close()
  }
}

/** Shortens the heartbeat interval to 1 ms. */
const fastHeartbeatClock: Clock = {
  ...systemClock,
  after: (ms, call) => systemClock.after(ms === 5_000 ? 1 : ms, call),
}

function make(clock = systemClock, mayKill = () => false) {
  const socketPath = join(dir, `${sockets++}.sock`)
  const runner = new FakeRunner(socketPath)
  const seen: string[] = []
  const hangs: boolean[] = []
  const warnings: unknown[] = []
  const warn = (...args: unknown[]) => warnings.push(args.at(-1))
  const dataLink = new DataLink({
    socketPath,
    configPath: '/unused',
    process: runner,
    clock,
    log: Object.assign(Object.create(log), { warn }),
    onEvent: event => seen.push(event.event),
    onConnect: () => seen.push('connect'),
    onDisconnect: () => seen.push('disconnect'),
    onHeartbeat: isHung => hangs.push(isHung),
    mayKill,
    onStart: () => undefined,
    onOutdated: () => seen.push('outdated'),
  })
  return { link: dataLink, runner, seen, hangs, warnings, socketPath }
}

const connected = (dataLink: DataLink) =>
  poll(hangGuardMs, 5, () => (dataLink.isConnected ? true : undefined))

link('starts exactly one data process if none is running', async () => {
  const { link: dataLink, runner, warnings } = make()
  await failure(dataLink.request('disk.list', {}), 'unavailable')
  dataLink.start()
  assert.ok(await connected(dataLink))
  assert.is(runner.starts, 1)
  assert.equal(await dataLink.request('disk.list', {}), [])
  await dataLink.stop(hangGuardMs)
  assert.equal(runner.signals, [])
  assert.equal(warnings, [], 'a clean shutdown logs no warning')
})

link('requests fail with the last log line of a data process that exited', async () => {
  const { link: dataLink, runner } = make()
  dataLink.start()
  assert.ok(await connected(dataLink))
  runner.start = () => undefined
  await runner.die()
  await poll(hangGuardMs, 5, () => (dataLink.isConnected ? undefined : true))
  const why = await poll(hangGuardMs, 5, async () => {
    const error = await failure(dataLink.request('disk.list', {}), 'unavailable')
    return error.why === 'it is starting' ? undefined : error.why
  })
  assert.is(why, 'it exited; the last line of its log is: no room for it')
  await dataLink.stop(1_000)
})

link('requests fail with the reason for which the data process cannot be started', async () => {
  const { link: dataLink, runner } = make()
  runner.start = () => {
    throw new Error('cannot open its log')
  }
  dataLink.start()
  await dataLink.firstStart
  const error = await failure(dataLink.request('disk.list', {}), 'unavailable')
  await dataLink.stop(1_000)
  assert.is(error.why, 'it cannot be started: cannot open its log')
})

link('connects to a data process that is already running', async () => {
  const { link: dataLink, runner } = make()
  runner.start()
  dataLink.start()
  assert.ok(await connected(dataLink))
  assert.is(runner.starts, 1)
  await dataLink.stop(hangGuardMs)
})

function speakAnotherProtocol({ data }: FakeRunner): void {
  data!.overrides.set('hello', () => {
    throw new ShoalError('unsupported', 'the data process supports only control protocol 9')
  })
}

link('replaces a running data process of another protocol version', async () => {
  const { link: dataLink, runner, seen } = make()
  runner.start()
  speakAnotherProtocol(runner)
  dataLink.start()
  assert.ok(await connected(dataLink))
  assert.equal([runner.starts, runner.signals, seen], [2, [], ['connect']])
  await dataLink.stop(hangGuardMs)
})

link('is outdated if the data process that it starts has another protocol version', async () => {
  const { link: dataLink, runner, seen } = make()
  const start = runner.start.bind(runner)
  runner.start = () => {
    start()
    speakAnotherProtocol(runner)
  }
  dataLink.start()
  await poll(hangGuardMs, 5, () => seen[0])
  assert.equal([runner.starts, runner.isAlive(), seen], [1, true, ['outdated']])
  await dataLink.stop(hangGuardMs)
})

link('sends heartbeats while it is idle', async () => {
  const { link: dataLink, runner } = make(fastHeartbeatClock)
  dataLink.start()
  await connected(dataLink)
  const { data } = runner
  const heartbeats = () => data!.calls.filter(call => call.method === 'hello').length
  assert.ok(await poll(hangGuardMs, 5, () => heartbeats() > 4 || undefined))
  await dataLink.stop(hangGuardMs)
})

link('reports a data process that answers no heartbeat, until it does', async () => {
  const { link: dataLink, runner, hangs } = make(fastHeartbeatClock)
  dataLink.start()
  await connected(dataLink)
  const { overrides } = runner.data!
  overrides.set('hello', () => {
    throw new ShoalError('timeout', 'no answer')
  })
  assert.ok(await poll(hangGuardMs, 5, () => hangs.at(-1) || undefined))
  hangs.length = 0
  overrides.delete('hello')
  assert.ok(await poll(hangGuardMs, 5, () => hangs.includes(false) || undefined))
  await dataLink.stop(hangGuardMs)
})

link('replaces a data process that keeps hanging, once that is permitted', async () => {
  let refusals = 0
  const { link: dataLink, runner, seen } = make(fastHeartbeatClock, () => ++refusals > 3)
  dataLink.start()
  await connected(dataLink)
  runner.data!.overrides.set('hello', () => {
    throw new ShoalError('timeout', 'no answer')
  })
  assert.ok(await poll(hangGuardMs, 5, () => seen[2]))
  assert.equal(
    [seen.slice(0, 3), runner.signals[0]],
    [['connect', 'disconnect', 'connect'], 'SIGKILL'],
  )
  assert.ok(refusals > 3)
  await dataLink.stop(hangGuardMs)
})

link('restarts the data process immediately when it dies', async () => {
  const { link: dataLink, runner, seen } = make()
  dataLink.start()
  await connected(dataLink)
  await runner.die()
  await poll(hangGuardMs, 5, () =>
    seen.filter(one => one === 'connect').length === 2 ? true : undefined,
  )
  assert.equal(seen, ['connect', 'disconnect', 'connect'])
  assert.is(runner.starts, 2)
  await dataLink.stop(hangGuardMs)
})

link('restarts it immediately after every healthy run', async () => {
  let leapMs = 0
  const clock = { ...systemClock, monotonicMs: () => systemClock.monotonicMs() + leapMs }
  const { link: dataLink, runner } = make(clock)
  dataLink.start()
  for (let run = 1; run <= 12; run++) {
    assert.ok(await connected(dataLink), `run ${run}`)
    leapMs += 2_000
    await runner.die()
    await poll(hangGuardMs, 1, () => (dataLink.isConnected ? undefined : true))
  }
  await dataLink.stop(hangGuardMs)
})

link('kills a data process that does not exit', async () => {
  const { link: dataLink, runner } = make()
  dataLink.start()
  await connected(dataLink)
  runner.data!.overrides.set('shutdown', () => null)
  await dataLink.stop(50)
  assert.equal(runner.signals, ['SIGKILL'])
})

link.run()
