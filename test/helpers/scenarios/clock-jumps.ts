// The scenario of the clock-jump tests. Each peer has its own wall clock, which jumps by days while
// two clients read and write.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { get, type IncomingMessage } from 'node:http'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { ClockedCluster } from '../cluster/clocked-cluster.ts'
import { sleep } from '../sleep.ts'
import { PartitionHarness } from './partition-harness.ts'

const limitMs = 180_000
const dayMs = 86_400_000

/** The new clock offset of each named peer, in days. Other peers keep their offset. */
export type Jump = Record<string, number>

/** Three peers with adjustable wall clocks, and two clients. */
export class ClockJumpScenario {
  readonly net = new ClockedCluster({ peers: 3 })
  readonly harness = new PartitionHarness(this.net)

  async up(): Promise<void> {
    const { net, harness } = this
    await net.up()
    for (const name of net.names) {
      const maps = readFileSync(`/proc/${net.pids(name).data}/maps`, 'utf8')
      assert.match(maps, 'libfaketime', 'the data process has not loaded libfaketime')
    }
    for (const volume of ['v0', 'v1']) await harness.addClient(volume, 30_000)
    await net.waitHealthy(limitMs)
  }

  /**
   * Applies the jumps in order, and waits `restMs` after each. Asserts that no client fails over
   * and no replica goes out of sync.
   */
  async jump(jumps: readonly Jump[], restMs: number): Promise<void> {
    const { net, harness } = this
    for (const [at, client] of harness.clients.entries()) client.start(at)
    await harness.waitForReplies(100)
    const failovers = harness.clients.map(client => client.failovers)
    for (const jump of jumps) {
      for (const [name, days] of Object.entries(jump)) net.clock(name).set(days)
      for (const [name, days] of Object.entries(jump)) await this.#waitForOffset(name, days)
      await sleep(restMs)
      await harness.waitForReplies(100)
      assert.equal(await net.outOfSync('v0', 'p1'), [], JSON.stringify(jump))
    }
    // A wrong clock causes a warning.
    for (const name of net.names) net.clock(name).set(0)
    await net.waitHealthy(limitMs)
    await Promise.all(harness.clients.map(client => client.stop()))
    assert.equal(
      harness.clients.map(client => client.failovers),
      failovers,
    )
    const { operations, unknown } = await harness.history.expectLinearizable()
    const stalls = harness.clients.map(client => client.longestStallMs).join(' and ')
    console.log(`      ${operations} operations, ${unknown} unknown, longest stall ${stalls} ms`)
  }

  /** Waits until the control process shows the offset. The data process reads the same clock. */
  async #waitForOffset(name: string, days: number): Promise<void> {
    const socketPath = peerPaths(this.net.peer(name).dir).apiSocket
    for (const end = Date.now() + limitMs; ; await sleep(200)) {
      const [answer] = (await once(get({ socketPath, path: '/readyz' }), 'response')) as [
        IncomingMessage,
      ]
      answer.resume()
      const off = (Date.parse(answer.headers.date!) - Date.now()) / dayMs
      if (Math.abs(off - days) < 0.1) return
      if (Date.now() > end) throw new Error(`${name} is off by ${off} days, not by ${days}`)
    }
  }
}
