// Tests the life cycle of `GossipHost`: joining, leaving and retrying a failed start.
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, type Server } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { type Clock, systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom, systemRandom } from '../../../src/common/random.ts'
import { GossipHost, type GossipView } from '../../../src/gossip/gossip-host.ts'
import { clusterId, digestOf, eventually, identityOf, keyFileOf } from './fixtures.ts'

const host = suite('gossip host')

/** Maximum number of syncs at startup: both peers dial, and each runs one periodic sync. */
const syncsAtStart = 4

interface Hosted {
  host: GossipHost
  keyPath: string
  errors: string[]
  received: number[]
  /** Advances the clock past the retry delay. */
  skipRetryDelay: () => void
}

function makeHost(dir: string, number: number, port: number): Hosted {
  const keyPath = join(dir, `${number}.key`)
  const errors: string[] = []
  const log = createLog('error')
  log.error = (_: unknown, message?: string) => errors.push(message ?? '')
  let skippedMs = 0
  const clock: Clock = {
    ...systemClock,
    monotonicMs: () => systemClock.monotonicMs() + skippedMs,
  }
  const found = new GossipHost({
    identityPath: keyPath,
    listen: `127.0.0.1:${port}`,
    version: '0.1.0',
    times: { digestMs: 5_000, syncMs: 600_000, downAfterMs: 600_000 },
    ...{ clock, random: seededRandom(number), log, loops: new Loops(clock, log) },
  })
  const received: number[] = []
  found.onDigest((_, digest) => received.push(digest.sent_at_ms))
  const skipRetryDelay = () => {
    skippedMs += 10_000
  }
  return { host: found, keyPath, errors, received, skipRetryDelay }
}

function viewOf(self: number, ports: readonly number[]): GossipView {
  const members = ports.map((port, index) => ({
    peer: index + 1,
    publicKey: Buffer.from(identityOf(index + 1).publicKey).toString('hex'),
    addresses: [`127.0.0.1:${port}`],
  }))
  return { clusterId, self, isLeader: false, members, hasOldPeers: false }
}

async function inDirectory(work: (dir: string, ports: number[]) => Promise<void>): Promise<void> {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-gossip-'))
  try {
    await work(dir, await findFreePorts(2, systemRandom))
  } finally {
    rmSync(dir, { recursive: true })
  }
}

host('members connect, and one leaves and rejoins', async () => {
  await inDirectory(async (dir, ports) => {
    const hosts = [1, 2].map(number => makeHost(dir, number, ports[number - 1]!))
    const [one, two] = hosts as [Hosted, Hosted]
    for (const [index, { keyPath }] of hosts.entries())
      writeFileSync(keyPath, keyFileOf(index + 1), { mode: 0o600 })
    const isUp = () => [one, two].every(each => each.host.peers()[0]?.presence === 'up')
    one.host.update(viewOf(1, ports))
    two.host.update(viewOf(2, ports))
    await eventually('both are up', isUp)
    // The first digests may arrive by sync. Wait for more, because the `leaving` digest below
    // reaches only peers whose subscription is already known.
    await eventually('digests', () => {
      two.host.publishDigest(digestOf(one.received.length))
      return one.received.length > syncsAtStart
    })
    two.host.update(null)
    await eventually('the second peer is down', () => one.host.peers()[0]?.presence === 'down')
    assert.equal(two.host.peers(), [])
    two.host.publishDigest(digestOf(6))
    await eventually('the second peer is up again', () => {
      two.host.update(viewOf(2, ports))
      return isUp()
    })
    assert.equal([...one.errors, ...two.errors], [])
    await Promise.all(hosts.map(each => each.host.stop()))
  })
})

host('a digest that is published while gossip starts is not lost', async () => {
  await inDirectory(async (dir, ports) => {
    const hosts = [1, 2].map(number => makeHost(dir, number, ports[number - 1]!))
    for (const [index, { host, keyPath }] of hosts.entries()) {
      writeFileSync(keyPath, keyFileOf(index + 1), { mode: 0o600 })
      host.update(viewOf(index + 1, ports))
      host.publishDigest(digestOf(index + 1))
    }
    await eventually('both digests', () => `${hosts.map(each => each.received)}` === '2,1')
    await Promise.all(hosts.map(each => each.host.stop()))
  })
})

host('a failed start is logged and retried', async () => {
  await inDirectory(async (dir, ports) => {
    const found = makeHost(dir, 1, ports[0]!)
    const view = viewOf(1, ports)
    const blocker = await occupy(ports[0]!)
    const fails = async (expected: string) => {
      const before = found.errors.length
      found.host.update(view)
      await eventually(expected, () => found.errors.length > before)
      assert.match(found.errors.at(-1)!, expected)
      assert.equal(found.host.peers(), [])
      // There is no retry before the delay has passed.
      found.host.update(view)
      assert.is(found.errors.length, before + 1)
      found.skipRetryDelay()
    }
    await fails('there is no identity')
    writeFileSync(found.keyPath, 'x', { mode: 0o600 })
    await fails('is damaged')
    writeFileSync(found.keyPath, keyFileOf(1))
    await fails('cannot listen on the address')
    await new Promise(resolve => blocker.close(resolve))
    await eventually('gossip is running', () => {
      found.host.update(view)
      return found.host.peers().length === 1
    })
    await found.host.stop()
    found.host.update(view)
    assert.equal(found.host.peers(), [])
    await found.host.stop()
    assert.equal(found.host.peers(), [])
  })
})

function occupy(port: number): Promise<Server> {
  return new Promise(resolve => {
    const server = createServer().listen(port, '127.0.0.1', () => resolve(server))
  })
}

host.run()
