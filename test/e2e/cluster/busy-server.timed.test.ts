// Runs three peers under a verifying load beside 50 busy processes. With the weight of the shipped unit,
// nothing may happen. Without it, the status must name the true cause. Everything shares one
// core, of which the test takes at most half, so that it leaves the machine usable.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { incidentsOf } from '../../../src/common/incidents.ts'
import { packageRoot } from '../../../src/common/version.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, retry } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const busyCount = 50
const volumeBytes = 16 * 2 ** 20
const watchMs = sized(60_000, 600_000)
const unweightedMs = sized(60_000, 120_000)
const pollMs = 10_000
const unit = readFileSync(join(packageRoot, 'systemd/shoal.service'), 'utf8')
const unitWeight = Number(/^CPUWeight=(\d+)$/m.exec(unit)?.[1] ?? 100)

/** A tree of control groups of either version, as systemd would arrange it. */
class Groups {
  readonly #isV1 = existsSync('/sys/fs/cgroup/cpu/cpu.shares')
  readonly #top = join('/sys/fs/cgroup', this.#isV1 ? 'cpu' : '', `shoal-busy-${process.pid}`)
  readonly #names: string[] = []
  readonly #core = /^Cpus_allowed_list:\s*(\d+)/m.exec(
    readFileSync('/proc/self/status', 'utf8'),
  )![1]!

  constructor() {
    mkdirSync(this.#top)
    // A short period keeps the pauses of the whole tree far below any timeout. The high
    // weight gives the tree its half of the core, whatever else the machine does.
    if (this.#isV1) {
      this.#write('cpu.cfs_period_us', '10000')
      this.#write('cpu.cfs_quota_us', '5000')
      this.#write('cpu.shares', '102400')
    } else {
      this.#write('cpu.max', '5000 10000')
      this.#write('cpu.weight', '10000')
      this.#write('cgroup.subtree_control', '+cpu')
    }
  }

  /** Moves a process into the group `name`, which has `weight` on systemd's scale. */
  place(pid: number, name: string, weight: number): void {
    if (!this.#names.includes(name)) {
      mkdirSync(join(this.#top, name))
      this.#names.push(name)
    }
    if (this.#isV1) this.#write(`${name}/cpu.shares`, `${Math.round(weight * 10.24)}`)
    else this.#write(`${name}/cpu.weight`, `${weight}`)
    execFileSync('taskset', ['--all-tasks', '--cpu-list', '--pid', this.#core, `${pid}`])
    this.#write(`${name}/cgroup.procs`, `${pid}`)
  }

  async remove(): Promise<void> {
    for (const name of [...this.#names, ''])
      await until(`the end of the group ${name}`, () => {
        rmdirSync(join(this.#top, name))
        return true
      })
  }

  #write(file: string, value: string): void {
    writeFileSync(join(this.#top, file), value)
  }
}

requireRoot('control groups and network namespaces')
const test = suite('a busy server')
const net = new NetCluster({ peers: 3, diskBytes: 128 * 2 ** 20 })
const busy: ChildProcess[] = []
let groups: Groups
let load: ReconnectingLoad

function placePeers(groupOf: (peer: string) => string, weight: number): void {
  for (const peer of net.names)
    for (const pid of Object.values(net.pids(peer))) groups.place(pid!, groupOf(peer), weight)
}

/** Returns the incidents that any peer's status shows within `durationMs`, by their code. */
async function watch(durationMs: number): Promise<Map<string, string>> {
  const seen = new Map<string, string>()
  for (let endMs = Date.now() + durationMs, round = 0; Date.now() < endMs; round++) {
    await sleep(pollMs)
    const { api } = net.peers[round % net.peers.length]!
    const { reasons } = await retry(hangGuardMs, () => api.call('status.show'))
    for (const { severity, code, message } of incidentsOf(reasons))
      if (severity !== 'ok') seen.set(code, message)
  }
  return seen
}

/** Returns what an election or an eviction would change. */
async function leaderAndEpochs(): Promise<unknown> {
  const { leader, map_epoch, policies } = await askData<ClusterState>(
    net.peer('p1').dir,
    'state.get',
  )
  return { leader, map_epoch, epochs: policies[0]!.pgs.map(pg => pg.epoch) }
}

test.before(async () => {
  groups = new Groups()
  await net.up()
  const { api } = net.peer('p1')
  await createVolume(api, 'db', volumeBytes)
  const body = { volume: 'db', kind: 'nbd', takeover: false } as const
  load = new ReconnectingLoad((await api.call('export.create', { body })).uri, volumeBytes, 1, 50)
  await load.waitForProgress()
  await net.waitHealthy(hangGuardMs)
  placePeers(peer => peer, unitWeight)
  for (let count = 0; count < busyCount; count++) {
    // The loop starts only once it is confined, and ends with this process.
    const script = 'read go; while :; do :; done'
    const child = spawn('setpriv', ['--pdeathsig', 'KILL', 'sh', '-c', script])
    groups.place(child.pid!, 'others', 100)
    child.stdin.end('\n')
    busy.push(child)
  }
})

test.after(async () => {
  await Promise.all(busy.map(child => child.kill('SIGKILL') && once(child, 'exit')))
  try {
    console.log(`      ${await load.stop()}`)
  } finally {
    await net.down()
    await groups.remove()
  }
})

test("with the unit's weight, there is no eviction, no election and no false finding", async () => {
  const before = await leaderAndEpochs()
  const seen = await watch(watchMs)
  assert.equal(await leaderAndEpochs(), before)
  // This one is true: the limit of half a core pauses the peers too, for milliseconds at a time.
  seen.delete('processor_busy')
  assert.equal([...seen], [])
})

test('without a weight, the status blames nothing but the processor', async () => {
  placePeers(() => 'others', 100)
  const seen = await watch(unweightedMs)
  assert.equal(
    [...seen].filter(([code]) => !code.startsWith('processor_')),
    [],
  )
})

test.run()
