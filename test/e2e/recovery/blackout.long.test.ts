// Cuts the power of each layout of the guide under load, and starts its servers in every order. Whenever
// the servers that run should suffice, I/O must work without a command. The regular expressions
// `SHOAL_LAYOUTS` and `SHOAL_ORDERS` select layouts by their name, and orders as they are printed.
//
// The power is cut once for each layout. Each order starts from a copy of all servers and of the tie-breaker,
// which no server can tell from a longer blackout. Files are no physical drives, so `data.never_restored`
// stands in for that evidence. What a drive loses from its cache is the subject of the store's crash tests.
import { existsSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { envName } from '../../../src/common/config.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import {
  type Contents,
  InterruptedLoad,
  loadedBytes,
  verifyAndWrite,
} from '../../helpers/clients/interrupted-load.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { createPolicy, createVolume, retry } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { isHealthy } from '../../helpers/cluster/health.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sampled } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

interface Layout {
  peers: number
  witness?: string
  zones?: Record<string, string>
  policies: Partial<Contract['policy.create']['body']>[]
  tieBreaker?: 'directory' | 'operator'
  /** Whether the guide promises that these servers continue by themselves. */
  suffice: (running: string[]) => boolean
  /** The short form has one in so many orders. */
  step?: number
}

const atLeast = (count: number) => (running: string[]) => running.length >= count
const pair = { peers: 2, policies: [{ copies: 2 }] }
const zones = { p1: 'east', p2: 'east', p3: 'west', p4: 'west' }
const stretched = [{ stretch: ['east', 'west'] }]
const hasWholeSite = (running: string[]) =>
  ['p1 p2', 'p3 p4'].some(site => site.split(' ').every(peer => running.includes(peer)))

const layouts: Record<string, Layout> = {
  'one server': { peers: 1, policies: [{ copies: 1 }], suffice: atLeast(1) },
  'two servers': { ...pair, suffice: running => running.includes('p1') },
  'two servers and the operator': { ...pair, tieBreaker: 'operator', suffice: atLeast(2) },
  'two servers and a storage': { ...pair, tieBreaker: 'directory', suffice: atLeast(1) },
  'two servers and a witness': { ...pair, peers: 3, witness: 'p3', suffice: atLeast(2), step: 2 },
  'three servers': {
    peers: 3,
    policies: [{ copies: 3 }, { copies: 2 }, { ec: '2+1' }],
    suffice: atLeast(2),
    step: 2,
  },
  'two sites and a storage': {
    peers: 4,
    zones,
    policies: stretched,
    tieBreaker: 'directory',
    suffice: hasWholeSite,
    step: 7,
  },
  'two sites and a witness': {
    peers: 5,
    witness: 'p5',
    zones: { ...zones, p5: 'third' },
    policies: stretched,
    suffice: atLeast(3),
    step: 29,
  },
}

/** Servers that do not suffice run for this long, in which they may elect a leader and evict the others. */
const gapMs = 6_000
const pollMs = 250
const asPhysical = ['env', `${envName('data.never_restored')}=true`]

/** A volume, the peer and the URI of its export, and what it may hold. */
interface Volume {
  name: string
  peer: string
  uri: string
  contents: Contents
}

/** A cluster in one layout, with a volume of each policy on each server that has a disk. */
class Site {
  readonly net: NetCluster
  readonly #layout: Layout
  readonly #copy = mkdtempSync(join(tmpdir(), 'shoal-blackout-'))
  #atCut: Volume[] = []
  #volumes: Volume[] = []
  #round = 0

  constructor(layout: Layout) {
    const { peers, witness, zones } = layout
    const roles = { peers, ...(witness && { witness, diskless: [witness] }) }
    const options = { ...roles, ...(zones && { zones }), hasOwnPolicy: true }
    this.#layout = layout
    this.net = new NetCluster({ ...options, diskBytes: 128 * 2 ** 20, diskClass: 'ssd' })
  }

  async up(): Promise<void> {
    const { policies, tieBreaker, witness } = this.#layout
    await this.net.up()
    const { api } = this.net.peer('p1')
    const share = join(this.net.dir, 'share')
    mkdirSync(share)
    const url = tieBreaker === 'directory' ? `file://${share}` : tieBreaker
    if (url) await api.call('tie_breaker.set', { body: { url } as never })
    const isReady = async () => (await api.call('tie_breaker.show')).state === 'ready'
    if (url) await until('the tie-breaker', isReady)
    for (const [at, policy] of policies.entries()) {
      await retry(hangGuardMs, () => createPolicy(api, `policy${at}`, { pg_count: 4, ...policy }))
      for (const peer of this.net.names.filter(one => one !== witness)) {
        const name = `${peer}-${at}`
        await createVolume(api, name, loadedBytes, `policy${at}`)
        this.#atCut.push({ name, peer, uri: await this.#export(name, peer), contents: new Map() })
      }
    }
    await this.#untilHealthy()
  }

  async cutPowerUnderLoad(): Promise<void> {
    const sockets = await Promise.all(this.#atCut.map(({ uri }) => NbdSocket.reopen(uri)))
    const loads = sockets.map(socket => new InterruptedLoad(socket!))
    await until('some writes', () => loads.every(load => load.writes > 100))
    for (const load of loads) load.hurry()
    await sleep(200)
    await this.#killAll()
    for (const [at, load] of loads.entries()) this.#atCut[at]!.contents = await load.interrupted()
    for (const { name, dir } of this.net.peers)
      assert.ok(existsSync(peerPaths(dir).serviceMark), `${name} cannot show that it has crashed`)
    await tool('cp', '-aT', this.net.dir, this.#copy)
  }

  /** Starts one group of servers after another, and returns how long each waited for I/O, as text. */
  async restart(groups: string[][]): Promise<string> {
    await this.#returnToCut()
    const running: string[] = []
    const waits: string[] = []
    for (const group of groups) {
      const startMs = performance.now()
      await Promise.all(group.map(name => this.net.start(name, asPhysical)))
      running.push(...group)
      if (!this.#layout.suffice(running)) {
        await sleep(gapMs)
        continue
      }
      await this.#verify(running)
      waits.push(`${((performance.now() - startMs) / 1000).toFixed(1)} s after ${group.join('+')}`)
      await this.#takeOverVolumes(running)
    }
    await this.#untilHealthy()
    await this.#verify(running)
    return waits.join(', ')
  }

  async down(): Promise<void> {
    await this.net.down()
    rmSync(this.#copy, { recursive: true, force: true })
  }

  async #killAll(): Promise<void> {
    await Promise.all(this.net.names.map(name => this.net.kill(name)))
  }

  async #returnToCut(): Promise<void> {
    await this.#killAll()
    rmSync(this.net.dir, { recursive: true })
    await tool('cp', '-aT', this.#copy, this.net.dir)
    this.#volumes = structuredClone(this.#atCut)
  }

  async #export(volume: string, peer: string, takeover = false): Promise<string> {
    const body = { volume, kind: 'nbd', takeover } as const
    const create = () => this.net.peer(peer).api.call('export.create', { body })
    return (await retry(hangGuardMs, create)).uri
  }

  /** Moves the volumes of the absent servers, as their users would, and verifies them too. */
  async #takeOverVolumes(running: string[]): Promise<void> {
    const peer = running.find(one => one !== this.#layout.witness)!
    const stranded = this.#volumes.filter(one => !running.includes(one.peer))
    for (const volume of stranded)
      Object.assign(volume, { peer, uri: await this.#export(volume.name, peer, true) })
    if (stranded.length > 0) await this.#verify(running)
  }

  /** Reads and writes the volumes that are exported on the running servers. */
  async #verify(running: string[]): Promise<void> {
    const text = `round ${++this.#round};`
    const checks = this.#volumes
      .filter(one => running.includes(one.peer))
      .map(({ uri, contents }) =>
        poll(
          hangGuardMs,
          pollMs,
          async () => (await verifyAndWrite(uri, contents, text)) || undefined,
        ),
      )
    const guard = new AbortController()
    const blocked = setTimeout(hangGuardMs, [undefined], { signal: guard.signal })
    const results = await Promise.race([Promise.all(checks), blocked]).finally(() => guard.abort())
    if (results.every(Boolean)) return
    const { reasons } = await this.net.peer(running[0]!).api.call('status.show')
    assert.unreachable(`I/O waits on ${running}: ${JSON.stringify(reasons)}`)
  }

  #untilHealthy(): Promise<void> {
    return until('health', async () => {
      await sleep(2 * pollMs)
      const status = await this.net.peer('p1').api.call('status.show')
      if (isHealthy(status) && status.volumes.degraded === 0) return true
      throw new Error(JSON.stringify(status.reasons))
    })
  }
}

function permutations(names: string[]): string[][] {
  if (names.length <= 1) return [names]
  return names.flatMap((first, at) =>
    permutations(names.toSpliced(at, 1)).map(rest => [first, ...rest]),
  )
}

requireRoot('a network namespace for each peer')
const test = suite('blackout')
const selects = (variable: string, text: string) =>
  new RegExp(process.env[variable] ?? '').test(text)

for (const [title, layout] of Object.entries(layouts)) {
  if (!selects('SHOAL_LAYOUTS', title)) continue
  test(`${title}: the servers that suffice continue by themselves, in every order`, async () => {
    const site = new Site(layout)
    try {
      await site.up()
      await site.cutPowerUnderLoad()
      const { names } = site.net
      // Every ordered subset is the start of one of these.
      const oneByOne = sampled(permutations(names), layout.step ?? 1).map(order =>
        order.map(name => [name]),
      )
      for (const groups of names.length > 1 ? [[names], ...oneByOne] : oneByOne) {
        const label = `${title}, ${groups.map(group => group.join('+')).join(' ')}`
        if (selects('SHOAL_ORDERS', label))
          console.log(`      ${label}: I/O works ${await site.restart(groups)}`)
      }
    } finally {
      await site.down()
    }
  })
}

test.run()
