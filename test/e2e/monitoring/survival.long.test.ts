// Compares what the status says would be survived with what happens. In each layout of the guide, every
// disk, peer, zone and link, and the tie-breaker, fails in turn. The regular expressions
// `SHOAL_LAYOUTS` and `SHOAL_FAULTS` select layouts by their name, and faults as they are printed.
import { mkdirSync, readFileSync, renameSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract, Reply } from '../../../src/api/contract.ts'
import { incidentsOf } from '../../../src/common/incidents.ts'
import type { FaultKind, Outcome } from '../../../src/common/survival.ts'
import { blockBytes, NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { createPolicy, createVolume, retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { FaultySystemDisk } from '../../helpers/faults/system-disk.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

interface Layout {
  /** The peer of each disk. */
  disks: string[]
  witness?: string
  zones?: Record<string, string>
  policy: Partial<Contract['policy.create']['body']>
  tieBreaker?: 'directory' | 'operator'
  /** A peer that is dead throughout. */
  dead?: string
  /** The fault that the system disk of p3 has throughout. */
  systemDisk?: 'full' | 'hung'
}

const pair = { disks: ['p1', 'p2'], policy: { copies: 2 } }
const three = { disks: ['p1', 'p2', 'p3'], policy: { copies: 3 } }
const layouts: Record<string, Layout> = {
  'one server': { disks: ['p1', 'p1'], policy: { copies: 2, failure_domain: 'disk' } },
  'two servers': pair,
  'two servers and the operator': { ...pair, tieBreaker: 'operator' },
  'two servers and a storage': { ...pair, tieBreaker: 'directory' },
  'two servers and a witness': { ...pair, witness: 'p3' },
  'three servers': three,
  'three servers of which one is dead': { ...three, dead: 'p3' },
  'three servers of which one has a full system disk': { ...three, systemDisk: 'full' },
  'three servers of which one has a hung system disk': { ...three, systemDisk: 'hung' },
  'three servers with an erasure code': { ...three, policy: { ec: '2+1' } },
  'two sites': {
    disks: ['p1', 'p2', 'p3', 'p4'],
    witness: 'p5',
    zones: { p1: 'east', p2: 'east', p3: 'west', p4: 'west', p5: 'third' },
    policy: { stretch: ['east', 'west'] },
  },
  'two sites and a storage': {
    disks: ['p1', 'p2', 'p3', 'p4'],
    zones: { p1: 'east', p2: 'east', p3: 'west', p4: 'west' },
    policy: { stretch: ['east', 'west'] },
    tieBreaker: 'directory',
  },
}

/** A failover takes up to 10 s, so a cluster that has not continued after this time is blocked. */
const watchMs = 25_000
/** The status of every peer is too costly to fetch ten times per second. */
const pollMs = 500
const diskBytes = 96 * 2 ** 20
/** One block is written in each extent, and so in several PGs. */
const probedBlocks = [0, 1, 2, 3, 4, 5].map(extent => extent * 1024)
/** A loaded machine causes these, and so does a series of faults. They do not affect the answer. */
const noise = [
  'processor_busy',
  'processor_starved',
  'disk_slower_than_class',
  'link_slow',
  'link_lossy',
  'flapping',
]

/** A single failure. `peers` and `disks` are those that are gone while it lasts. */
interface Fault {
  kind: FaultKind
  name: string
  peers?: string[]
  disks?: FaultyDisk[]
  inject: () => unknown
  repair: () => unknown
}

/** A cluster in one layout, with a volume for each peer that can attach one. */
class Site {
  readonly #layout: Layout
  readonly #net: NetCluster
  readonly #disks = new Map<number, { peer: string; file: FaultyDisk }>()
  readonly #files: FaultyDisk[] = []
  readonly #share: string
  /** The text of the blocks that were last written to all volumes. */
  #marker = ''
  #round = 0
  #systemDisk: FaultySystemDisk | undefined

  constructor(layout: Layout) {
    const { disks, witness, zones } = layout
    const names = [...new Set([...disks, witness ?? []].flat())]
    this.#layout = layout
    const roles = { peers: names.length, diskless: names, ...(witness && { witness }) }
    const options = { ...roles, ...(zones && { zones }), hasOwnPolicy: true, resyncBackoff: false }
    this.#net = new NetCluster(options)
    this.#share = join(this.#net.dir, 'share')
  }

  get #running(): string[] {
    return this.#net.names.filter(name => name !== this.#layout.dead)
  }

  /** A new client needs the system disk of its peer. */
  get #servers(): string[] {
    const excluded = [this.#layout.witness, this.#layout.systemDisk && 'p3']
    return this.#running.filter(name => !excluded.includes(name))
  }

  #api(name = 'p1') {
    return this.#net.peer(name).api
  }

  async up(): Promise<void> {
    const { disks, policy, tieBreaker, dead } = this.#layout
    // A peer has a mount namespace of its own, and may not see what is mounted after its start.
    for (const at of disks.keys()) {
      const path = join(this.#net.dir, `disk${at}`)
      writeFileSync(path, '', { mode: 0o600 })
      truncateSync(path, diskBytes)
      this.#files.push(await FaultyDisk.over(path))
    }
    if (this.#layout.systemDisk) this.#systemDisk = new FaultySystemDisk(join(this.#net.dir, 'p3'))
    await this.#net.up()
    for (const [at, peer] of disks.entries()) {
      const file = this.#files[at]!
      const body = { path: file.path, size: null, class: 'ssd', wipe: false } as const
      const { id } = await retry(hangGuardMs, () => this.#api(peer).call('disk.add', { body }))
      this.#disks.set(id, { peer, file })
    }
    await retry(hangGuardMs, () => createPolicy(this.#api(), 'p', { pg_count: 4, ...policy }))
    for (const name of this.#servers) await createVolume(this.#api(), name, 24 * 2 ** 20, 'p')
    mkdirSync(this.#share)
    const url = tieBreaker === 'directory' ? `file://${this.#share}` : tieBreaker
    if (url) await this.#api().call('tie_breaker.set', { body: { url } as never })
    const isReady = async () => (await this.#api().call('tie_breaker.show')).state === 'ready'
    if (url) await until('the tie-breaker', isReady)
    await this.#untilIncidents([], this.#net.names)
    if (dead) await this.#net.kill(dead)
    await this.#breakSystemDisk()
  }

  /** Returns once p3 has stopped voting. The last block of its log may have room for some more entries. */
  async #breakSystemDisk(): Promise<void> {
    const disk = this.#systemDisk
    if (!disk) return
    const faults = async () =>
      (await this.#api().call('event.list')).filter(one => one.code === 'consensus_log').length
    const before = await faults()
    if (this.#layout.systemDisk === 'full') disk.exhaust()
    else disk.freeze()
    await until('the failure of the log', async () => {
      await createVolume(this.#api(), `filler${++this.#round}`, 2 ** 22, 'p')
      return (await faults()) > before
    })
  }

  async down(): Promise<void> {
    this.#systemDisk?.repair()
    for (const file of this.#files) file.resume()
    await Promise.all(this.#net.names.map(name => this.#net.kill(name)))
    for (const file of this.#files) await file.end()
    this.#systemDisk?.release()
    await this.#net.down()
  }

  /** Lists the faults from the layout, and not from the status, which might omit some. */
  faults(): Fault[] {
    const net = this.#net
    const { zones = {}, tieBreaker, dead } = this.#layout
    const peers = this.#running.map((name): [string, string[]] => [name, [name]])
    const sites =
      Object.keys(zones).length > 0 ? [...Map.groupBy(net.names, one => zones[one]!)] : []
    const kill = (kind: FaultKind, [name, peers]: [string, string[]]): Fault => ({
      ...{ kind, name, peers },
      inject: () => {
        const killed = Promise.all(peers.map(peer => net.kill(peer)))
        // A process can neither end nor start while its disk hangs.
        if (peers.includes('p3')) this.#systemDisk?.repair()
        return killed
      },
      repair: async () => {
        await Promise.all(peers.map(peer => net.start(peer)))
        if (!peers.includes('p3') || !this.#systemDisk) return
        await this.#untilIncidents([], this.#running)
        await this.#breakSystemDisk()
      },
    })
    const links = (ends: [string, string[]][]) =>
      ends.flatMap(([a, one], at) =>
        ends.slice(at + 1).map(([b, other]): Fault => {
          const inject = () => net.split(one, other)
          return { kind: 'link', name: `${a}/${b}`, inject, repair: () => net.heal() }
        }),
      )
    const disks = [...this.#disks]
      .filter(([, { peer }]) => peer !== dead)
      .map(([id, { file }]): Fault => {
        const acts = { inject: () => file.stall(), repair: () => file.resume() }
        return { kind: 'disk', name: `${id}`, disks: [file], ...acts }
      })
    const away = `${this.#share}-away`
    const storage: Fault = {
      ...{ kind: 'tie_breaker', name: '' },
      inject: () => renameSync(this.#share, away),
      repair: () => renameSync(away, this.#share),
    }
    return [
      ...disks,
      ...peers.map(one => kill('peer', one)),
      ...sites.map(one => kill('zone', one)),
      ...links(peers),
      ...links(sites),
      ...(tieBreaker === 'directory' ? [storage] : []),
    ]
  }

  /** Writes new data, waits until the cluster is as it was at the start, and returns its answer. */
  async settle(): Promise<NonNullable<Reply<'status.show'>['survival']>> {
    this.#marker = `marker of round ${++this.#round};`
    for (const name of this.#servers)
      await until(`a write on ${name}`, () => this.#probe(name, this.#marker))
    if (this.#systemDisk) return this.#untilIncidents(['system_disk_failed'], this.#running)
    return this.#untilIncidents(this.#layout.dead ? ['peer_down'] : [], this.#running)
  }

  async #untilIncidents(codes: string[], peers: string[]) {
    let answer: Reply<'status.show'>['survival']
    await until(`the incidents [${codes}], and one answer`, async () => {
      await sleep(pollMs)
      const all = await Promise.all(peers.map(name => this.#api(name).call('status.show')))
      answer = all[0]!.survival
      for (const { reasons, survival, tasks, volumes } of all) {
        const found = incidentsOf(reasons).filter(
          one =>
            one.severity !== 'ok' && (!noise.includes(one.code) || one.consequences.length > 0),
        )
        // A killed peer may have had the export through which the last check has written.
        const errors = [...codes, 'volumes_stranded']
        const isBlocked = reasons.some(
          one => one.severity === 'error' && !errors.includes(one.code),
        )
        const isCopying =
          tasks.some(
            task =>
              ['resync', 'rebuild', 'rebalance'].includes(task.kind) && task.state === 'running',
          ) ||
          (!this.#layout.dead && volumes.degraded > 0)
        const isExpected = isDeepStrictEqual(
          found.map(one => one.code),
          codes,
        )
        if (!isExpected || isBlocked || isCopying) throw new Error(JSON.stringify(reasons))
        assert.equal(survival, answer)
      }
      return answer !== undefined
    })
    return answer!
  }

  /** Injects the fault, watches the remaining peers for up to `limitMs`, and repairs it. */
  async suffer(fault: Fault, limitMs: number): Promise<Outcome> {
    await fault.inject()
    let hasContinued = false
    const endMs = Date.now() + limitMs
    const isWatching = () => !hasContinued && Date.now() < endMs
    const attempts = this.#servers
      .filter(name => !fault.peers?.includes(name))
      .map(async name => {
        while (isWatching()) {
          if (await this.#probe(name, 'written during the fault;').catch(() => false))
            hasContinued = true
          else await sleep(500)
        }
      })
    while (attempts.length > 0 && isWatching()) await sleep(100)
    const outcome = hasContinued ? 'continues' : this.#hasData(fault) ? 'blocks' : 'loses_data'
    if (hasContinued && fault.kind === 'disk') await this.#untilEvicted(Number(fault.name))
    await fault.repair()
    await Promise.all(attempts)
    return outcome
  }

  /** Shows that a disk has really failed: a write could complete only after its eviction. */
  #untilEvicted(disk: number): Promise<void> {
    const params = { name: this.#servers[0]! }
    return until(`the eviction of disk ${disk}`, async () => {
      const { groups } = await this.#api().call('volume.layout', { params })
      return groups.some(group => group.disks.includes(disk) && !group.in_sync.includes(disk))
    })
  }

  /** Whether a disk that has not failed holds the last data that was acknowledged before the fault. */
  #hasData({ peers = [], disks = [] }: Fault): boolean {
    return [...this.#disks.values()]
      .filter(({ peer, file }) => !peers.includes(peer) && !disks.includes(file))
      .some(({ file }) => readFileSync(file.path).includes(this.#marker))
  }

  /** Exports the peer's volume again, and returns whether it can be written and read there. */
  async #probe(name: string, text: string): Promise<boolean> {
    const api = this.#api(name)
    for (const { id } of (await api.call('export.list')).filter(one => one.peer === name))
      await api.call('export.delete', { params: { id }, query: { force: true } })
    const body = { volume: name, kind: 'nbd', takeover: false } as const
    const socket = await NbdSocket.open((await api.call('export.create', { body })).uri)
    if (!socket) return false
    try {
      const data = Buffer.alloc(blockBytes, text)
      for (const block of probedBlocks) {
        const written = await socket.write(block, data)
        const read = await socket.read(block)
        if (written === 'gone' || read === 'gone') return false
        assert.equal([written.errno, read.data?.equals(data)], [0, true])
      }
      return true
    } finally {
      socket.close()
    }
  }
}

requireRoot('a network namespace for each peer')
const test = suite('survival')
const shortLayouts = 'two servers and a storage|erasure code|two sites$'
const selected = new RegExp(process.env.SHOAL_LAYOUTS ?? sized(shortLayouts, ''))

for (const [title, layout] of Object.entries(layouts).filter(([name]) => selected.test(name))) {
  test(`${title}: every single fault has the outcome that the status gives`, async () => {
    const site = new Site(layout)
    try {
      await site.up()
      for (const fault of site.faults()) {
        const label = `${title}, ${fault.kind} ${fault.name}`
        if (!new RegExp(process.env.SHOAL_FAULTS ?? '').test(label)) continue
        const answer = (await site.settle()).find(one => one.fault === fault.kind)
        assert.ok(answer, `the status has no answer for a ${fault.kind}`)
        const said = answer.critical.find(one => one.name === fault.name)?.outcome ?? 'continues'
        const seen = await site.suffer(fault, said === 'continues' ? hangGuardMs : watchMs)
        console.log(`      ${label}: ${seen}`)
        assert.is(seen, said, label)
      }
      await site.settle()
    } finally {
      await site.down()
    }
  })
}

test.run()
