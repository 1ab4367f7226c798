// Tests how the control process locks its peer directory and which permissions it sets. These tests
// need the addon for file locks and to start a data process.

import { once } from 'node:events'
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
} from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../src/api/client.ts'
import { systemClock } from '../../src/common/clock.ts'
import { loadConfig } from '../../src/common/config.ts'
import { ConfigReport } from '../../src/common/config-report.ts'
import { createLog } from '../../src/common/log.ts'
import { Loops } from '../../src/common/loop.ts'
import { peerPaths } from '../../src/common/paths.ts'
import { seededRandom } from '../../src/common/random.ts'
import { Control } from '../../src/daemon/control.ts'
import type { DataRunner } from '../../src/daemon/data-process/link.ts'
import { DataProcess } from '../../src/daemon/data-process/process.ts'
import { noGossip } from '../../src/daemon/gossip/port.ts'
import { failure } from '../helpers/fixtures/api-fixture.ts'

const control = suite('control')
const root = mkdtempSync(join(tmpdir(), 'shoal-control-'))
control.after(() => rmSync(root, { recursive: true }))

/** A data process that never starts. */
const noData: DataRunner = {
  pid: null,
  isAlive: () => false,
  start: () => undefined,
  lastLogLine: () => undefined,
  signal: () => false,
}

function createDaemon(dir: string, flags: Record<string, string> = {}, process = noData): Control {
  const paths = peerPaths(dir)
  return new Control({
    stopDaemon: () => undefined,
    config: loadConfig({
      flags: { 'peer.name': 'p1', 'docker.socket': join(dir, 'docker.sock'), ...flags },
    }),
    settings: new ConfigReport({}),
    paths,
    clock: systemClock,
    random: seededRandom(1),
    log: createLog('error'),
    loops: new Loops(systemClock, createLog('error')),
    process,
    gossip: noGossip,
    onOutdated: () => undefined,
  })
}

control('a second daemon for the same directory is refused and changes nothing', async () => {
  const dir = join(root, 'peer')
  const started = Promise.withResolvers<void>()
  const first = createDaemon(dir, {}, { ...noData, start: () => started.resolve() })
  await first.start()
  // The first daemon completes the file for the start of its data process.
  await started.promise
  const readDataConfig = () => readFileSync(join(dir, 'run/data.json'), 'utf8')
  const before = readDataConfig()
  const link = join(root, 'link')
  symlinkSync(dir, link)
  const listen = { 'net.listen': '127.0.0.1:7999' }
  const socket = { 'api.socket': join(root, 'other.sock') }
  const others = [
    createDaemon(dir, listen),
    createDaemon(dir, { ...listen, ...socket }),
    createDaemon(link, { ...listen, ...socket }),
  ]
  for (const other of others) {
    const error = await failure(other.start(), 'conflict')
    assert.match(error.message, 'another daemon')
    assert.is(readDataConfig(), before)
  }
  await first.stop()
  const next = createDaemon(dir, listen)
  await next.start()
  assert.match(readDataConfig(), '127.0.0.1:7999')
  await next.stop()
})

control('another user cannot prevent a daemon from starting', async () => {
  const dir = join(root, 'kept')
  mkdirSync(dir)
  const { dev, ino } = statSync(dir, { bigint: true })
  // An abstract socket name has no permissions, so any user could take it first.
  const taken = createServer().listen(`\0shoal-daemon-${dev}-${ino}`)
  await once(taken, 'listening')
  const daemon = createDaemon(dir)
  await daemon.start()
  assert.is(statSync(join(dir, 'control.lock')).mode & 0o777, 0o600)
  await daemon.stop()
  taken.close()
})

control('other users cannot read state or logs or use the sockets', async () => {
  const dir = join(root, 'private')
  const daemon = createDaemon(
    dir,
    { 'net.listen': '127.0.0.1:0', 'api.group': 'no-such-group' },
    new DataProcess(peerPaths(dir)),
  )
  await daemon.start()
  try {
    const api = new ApiClient(join(dir, 'run/shoal.sock'))
    await api.call('cluster.init', { body: { name: 'c' } })
    const names = readdirSync(dir, { recursive: true, encoding: 'utf8' })
    for (const name of ['cluster.json', 'data.lock', 'log/data.log', 'run/nbd.sock'])
      assert.ok(names.includes(name), name)
    const open = names.filter(name => {
      const found = statSync(join(dir, name))
      return !found.isDirectory() && (found.mode & 0o077) !== 0
    })
    assert.equal(open.sort(), ['run/control.pid', 'run/data.pid'])
    assert.is(statSync(join(dir, 'log')).mode & 0o777, 0o700)
  } finally {
    await daemon.stop()
  }
})

control('a request waits for a data process that is starting, also after a restart', async () => {
  const dir = join(root, 'eager')
  const api = new ApiClient(join(dir, 'run/shoal.sock'))
  const requests = [
    () => api.call('cluster.init', { body: { name: 'c' } }),
    () => api.call('token.create', { body: { name: 'first', role: 'viewer', ttl_ms: 60_000 } }),
  ]
  for (const request of requests) {
    const flags = { 'net.listen': '127.0.0.1:0' }
    const daemon = createDaemon(dir, flags, new DataProcess(peerPaths(dir)))
    await daemon.start()
    assert.not(daemon.peer.isConnected)
    await request().finally(() => daemon.stop())
  }
})

control('a request does not wait for a data process that has failed to start', async () => {
  const dir = join(root, 'failing')
  const daemon = createDaemon(dir, {}, { ...noData, lastLogLine: () => 'the port is in use' })
  await daemon.start()
  const request = new ApiClient(join(dir, 'run/shoal.sock')).call('volume.list')
  const error = await failure(request, 'unavailable').finally(() => daemon.stop())
  assert.match(error.why ?? '', 'the port is in use')
})

control.run()
