// Peers whose wall clocks jump by days while two users write: each peer has a clock of its own.
import { once } from 'node:events'
import { readFileSync, rmSync } from 'node:fs'
import { get, type IncomingMessage } from 'node:http'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { NetCluster } from '../cluster/net-cluster.ts'
import { WallClock } from '../faults/wall-clock.ts'
import { sleep } from '../sleep.ts'
import { PartitionBench } from './partition-harness.ts'

const limitMs = 180_000
const dayMs = 86_400_000

/** How many days which clock is off from then on; what is not named stays. */
export type Jump = Record<string, number>

class ClockedCluster extends NetCluster {
  readonly #clocks = new Map<string, WallClock>()

  clock(name: string): WallClock {
    const known = this.#clocks.get(name)
    if (known) return known
    const clock = new WallClock(join(this.dir, `${name}.clock`))
    this.#clocks.set(name, clock)
    return clock
  }

  override start(name: string, prefix = this.clock(name).prefix): Promise<void> {
    return super.start(name, prefix)
  }

  /** Without what libfaketime leaves in memory when its process is killed. */
  override async down(): Promise<void> {
    const pids = this.names.flatMap(name => Object.values(this.pids(name)))
    await super.down()
    for (const pid of pids)
      for (const kind of ['faketime_shm', 'sem.faketime_sem'])
        rmSync(`/dev/shm/${kind}_${pid}`, { force: true })
  }
}

export class JumpingClocks {
  readonly net = new ClockedCluster({ peers: 3 })
  readonly bench = new PartitionBench(this.net)

  async up(): Promise<void> {
    const { net, bench } = this
    await net.up()
    for (const name of net.names) {
      const maps = readFileSync(`/proc/${net.pids(name).data}/maps`, 'utf8')
      assert.match(maps, 'libfaketime', 'the data process has it, too')
    }
    for (const volume of ['v0', 'v1']) await bench.addUser(volume, 30_000)
    await net.waitHealthy(limitMs)
  }

  /** One after the other, with a rest after each. No user moves, no copy goes out of sync. */
  async jump(jumps: readonly Jump[], restMs: number): Promise<void> {
    const { net, bench } = this
    for (const [at, user] of bench.users.entries()) user.start(at)
    await bench.untilAnswered(100)
    const moves = bench.users.map(user => user.moves)
    for (const jump of jumps) {
      for (const [name, days] of Object.entries(jump)) net.clock(name).set(days)
      for (const [name, days] of Object.entries(jump)) await this.#untilOffBy(name, days)
      await sleep(restMs)
      await bench.untilAnswered(100)
      assert.equal(await net.outOfSync('v0', 'p1'), [], JSON.stringify(jump))
    }
    await net.waitHealthy(limitMs)
    await Promise.all(bench.users.map(user => user.stop()))
    assert.equal(
      bench.users.map(user => user.moves),
      moves,
    )
    const { operations, unknown } = await bench.history.expectLinearizable()
    const silence = bench.users.map(user => user.longestMs).join(' and ')
    console.log(`      ${operations} operations, ${unknown} unknown, longest silence ${silence} ms`)
  }

  /** By what its control process says; its data process has the same clock. */
  async #untilOffBy(name: string, days: number): Promise<void> {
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
