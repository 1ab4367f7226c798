// Climbs the ladder of `shoal qualify`: each drive, each link, a volume and its block device. All loads
// take the real data path, on scratch volumes (docs/internals/qualify.md).

import type { Contract, Reply } from '../../api/contract.ts'
import { poll } from '../../common/clock.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { loadsBetween } from '../../common/os/thread-times.ts'
import { retry } from '../../common/retry.ts'
import { formatSize } from '../../common/units.ts'
import {
  type BusyThread,
  type LoadName,
  loads,
  type Measurement,
  nameOf,
  type PeerDrive,
  type Remark,
  type Rung,
} from './report.ts'
import { createScratch, type Peer, type Session, scratchPolicy } from './scratch.ts'

type Counters = Reply<'qualify.counters'>
type Sample = Reply<'qualify.measure'>
type LoadRequest = Contract['qualify.measure']['body']

const allLoads = Object.keys(loads) as LoadName[]
const linkLoads: LoadName[] = ['single_write', 'small_write', 'large_write']
const extentsMax = 64
/** The largest share of the free space of any disk that the scratch data may take. */
const spaceShare = 0.25
/** How long a disk may take to report its space, and a new volume to be served. */
const readyMs = 60_000
/** How long the test waits for evicted replicas. It exceeds the longest backoff of a slow disk. */
const resyncMsMax = 360_000
const resyncPollMs = 1_000
/**
 * The longest that the requests of a load may queue at a slow part. The writes of other volumes wait behind
 * them, and lose their replica there after 1.5 s.
 */
const queueMsMax = 500
/** The duration of the trial that finds out how many large requests fit into that queue. */
const trialMs = 100
/**
 * The most peers among which every link is measured. A larger cluster tests only the links between
 * neighbours, which still covers every port.
 */
const allLinksPeersMax = 5

/** One measurement step of `shoal qualify`: the part that is measured, and where its loads run. */
interface Step {
  rung: Rung
  loader: Peer
  volume: string
  disks: number[] | null
  loads: LoadName[]
  /** The drives whose flushes are counted. */
  nodes: string[]
}

/** Returns the figures of a load, without those that need counters. */
export function measurementOf(load: LoadName, sample: Sample): Measurement {
  const { requests, elapsed_us, ...rest } = sample
  const per_second = (requests * 1e6) / Math.max(1, elapsed_us)
  const bytes_per_second = per_second * loads[load].block_size
  return { per_second, bytes_per_second, ...rest, busiest: null, flushes: null }
}

/** Returns the flushes of the drive among `nodes` that had the most, or null without any drive. */
export function flushesBetween(
  [before, after]: [Counters['drives'], Counters['drives']],
  nodes: readonly string[],
  { requests, elapsed_us }: Sample,
): Measurement['flushes'] {
  const all = after.flatMap(({ node, flushes, flush_ms }) => {
    const earlier = before.find(one => one.node === node)
    if (!earlier || !nodes.includes(node)) return []
    const time_share = ((flush_ms - earlier.flush_ms) * 1000) / elapsed_us
    return { per_request: (flushes - earlier.flushes) / requests, time_share }
  })
  return all.toSorted((a, b) => b.per_request - a.per_request)[0] ?? null
}

/**
 * Runs the measurements of `shoal qualify` from single disks up to a block device, and keeps their
 * results.
 */
export class Ladder {
  readonly rungs: Rung[] = []
  readonly remarks: Remark[] = []
  readonly #session: Session
  readonly #drives: readonly (PeerDrive & { peer: number })[]
  readonly #runtimeMs: number
  /** The number of extents that each load may fill with scratch data. */
  #extents = extentsMax
  /** The number of large requests that the whole volume may have in flight. */
  #volumeDepth: number = loads.large_write.depth

  constructor(session: Session, drives: (PeerDrive & { peer: number })[], runtimeMs: number) {
    this.#session = session
    this.#drives = drives
    this.#runtimeMs = runtimeMs
  }

  /**
   * Runs all measurements, from single disks up to a block device. The caller must delete the
   * scratch volumes.
   * @throws ShoalError `no_space`, and the errors of a load.
   */
  async climb(): Promise<void> {
    const { api, peers, policy, note } = this.#session
    const disks = await retry('unavailable', () => this.#measuredDisks(), readyMs, 1_000)
    const extentBytes = policy.blocks_per_extent * 4096
    const room = Math.min(...disks.map(one => one.available!)) * spaceShare
    this.#extents = Math.min(extentsMax, Math.floor(room / extentBytes / (peers.length + 1)))
    if (this.#extents < 1) {
      throw new ShoalError('no_space', 'a disk has too little space for the test', {
        next: `free ${formatSize((extentBytes * (peers.length + 1)) / spaceShare)} on each disk: shoal df`,
      })
    }
    const single = { name: scratchPolicy, copies: 1, failure_domain: 'disk' } as const
    const usual = { min_in_sync: null, class: null, pg_count: null, dry_run: false }
    await api.call('policy.create', { body: { ...single, ...usual } })
    const size = 4 * extentsMax * disks.length * extentBytes
    const loader = peers.find(peer => disks.some(one => one.peer === peer.name))!
    const volume = await createScratch(loader, 'volume', policy.name, size)
    const layout = await api.call('volume.layout', { params: { name: volume } })
    const steps = await this.#partSteps(size, layout)
    const whole = { loader, volume, disks: null, loads: allLoads, nodes: [] }
    const rungOf = (kind: Rung['kind']): Rung => ({ kind, peer: loader.id, results: {} })
    steps.push({ ...whole, rung: rungOf('volume') })
    for (const [index, step] of steps.entries()) {
      note(`[${index + 1}/${steps.length + 2}] measuring ${nameOf(step.rung)}`)
      await this.#run(step)
    }
    note(`[${steps.length + 1}/${steps.length + 2}] measuring the volume without a front end`)
    await this.#bench(loader, rungOf('head'))
    note(`[${steps.length + 2}/${steps.length + 2}] measuring the block device`)
    if (await this.#attach(loader, volume)) await this.#run({ ...whole, rung: rungOf('device') })
  }

  /**
   * Returns the disks in service with their free space. It fails if that is unknown for a disk,
   * which the loads could then fill.
   */
  async #measuredDisks(): Promise<Reply<'capacity.show'>['disks']> {
    const { api, signal } = this.#session
    signal.throwIfAborted()
    const disks = (await api.call('capacity.show')).disks.filter(one => one.state !== 'out')
    const silent = disks.find(one => one.available === null)
    if (!silent) return disks
    throw new ShoalError('unavailable', `disk ${silent.id} does not report its free space`, {
      next: `shoal disk show ${silent.id}`,
    })
  }

  /** Gives each peer a volume with one replica, and returns the steps for the drives and the links. */
  async #partSteps(size: number, layout: Reply<'volume.layout'>): Promise<Step[]> {
    const { api, peers, policy } = this.#session
    const links = await api.call('network.links')
    // A member of an erasure-coded PG stores only a part of each write.
    const dataShards = Number(policy.ec?.split('+')[0] ?? 1)
    const shareOf = (disks: number[]) =>
      layout.disks
        .filter(one => disks.includes(one.disk))
        .reduce((sum, one) => sum + one.extents, 0) /
      (layout.extents * dataShards)
    const drives: Step[] = []
    const paths: Step[] = []
    for (const [index, loader] of peers.entries()) {
      const volume = await createScratch(loader, 'parts', scratchPolicy, size)
      const placed = (await api.call('volume.layout', { params: { name: volume } })).disks
      const disksOf = (peer: Peer) =>
        placed.filter(one => one.peer === peer.name).map(one => one.disk)
      const base = { peer: loader.id }
      for (const disk of disksOf(loader)) {
        const rung: Rung = { ...base, kind: 'drive', disk, share: shareOf([disk]), results: {} }
        const nodes = this.#nodesOf(loader.id, disk)
        drives.push({ rung, loader, volume, disks: [disk], loads: allLoads, nodes })
      }
      const neighbours = [peers.at(index - 1)!, peers[(index + 1) % peers.length]!]
      for (const other of peers.length > allLinksPeersMax ? neighbours : peers) {
        const disks = disksOf(other)
        if (other === loader || disks.length === 0) continue
        const active = links.filter(one => one.state === 'active' && one.from === loader.name)
        const speed_mbit = active.find(one => one.to === other.name)?.speed_mbit ?? null
        const facts = { to: other.id, speed_mbit, share: shareOf(disks) }
        const rung: Rung = { ...base, ...facts, kind: 'link', results: {} }
        paths.push({ rung, loader, volume, disks, loads: linkLoads, nodes: [] })
      }
    }
    return [...drives, ...paths]
  }

  /** Returns the drives that acknowledge the writes of a disk. */
  #nodesOf(peer: number, disk: number): string[] {
    const own = this.#drives.filter(one => one.disk === disk)
    const logs = this.#drives.filter(one => one.peer === peer && one.role === 'log')
    return (own.some(one => one.has_log) ? logs : own).map(one => one.node)
  }

  async #run({ rung, loader, volume, disks, loads: names, nodes }: Step): Promise<void> {
    const { peers, signal } = this.#session
    const involved = disks ? peers.filter(one => [rung.peer, rung.to].includes(one.id)) : peers
    const readCounters = () => Promise.all(involved.map(peer => peer.api.call('qualify.counters')))
    const place = { volume, disks, extents: this.#extents }
    const largeDepth = await this.#largeDepth(loader, place)
    if (disks === null) this.#volumeDepth = largeDepth
    for (const load of names) {
      signal.throwIfAborted()
      const body = { ...place, ...limited(load, largeDepth), ms: this.#runtimeMs }
      const before = await readCounters()
      const sample = await loader.api.call('qualify.measure', { body })
      const after = await readCounters()
      const threads = involved.flatMap((peer, at) =>
        threadsBetween(peer.id, [before[at]!, after[at]!], sample),
      )
      const own = involved.indexOf(loader)
      const busy = (one: BusyThread) => one.running + one.waiting
      rung.results[load] = {
        ...measurementOf(load, sample),
        busiest: threads.toSorted((a, b) => busy(b) - busy(a))[0] ?? null,
        flushes: flushesBetween([before[own]!.drives, after[own]!.drives], nodes, sample),
      }
      await this.#awaitResync(rung)
    }
    this.rungs.push(rung)
  }

  /** Returns how many large requests may be in flight, from the latency of single ones. */
  async #largeDepth(loader: Peer, place: Pick<LoadRequest, 'volume' | 'disks' | 'extents'>) {
    const ms = Math.min(trialMs, this.#runtimeMs)
    const body = { ...place, ...loads.large_write, depth: 1, ms }
    const { p50_us } = await loader.api.call('qualify.measure', { body })
    return Math.max(1, Math.floor((1000 * queueMsMax) / Math.max(1, p50_us)))
  }

  /**
   * Waits until the replicas are back that a load has got evicted, so that the next one cannot take the
   * last spare replica of the real volumes.
   * @throws ShoalError `unavailable` if they stay away.
   */
  async #awaitResync(rung: Rung): Promise<void> {
    const { api, policy, note, signal } = this.#session
    const stateOf = async () =>
      (await api.call('policy.show', { params: { name: policy.name } })).state
    if ((await stateOf()) === 'ok') return
    const message = `the load on ${nameOf(rung)} has degraded the policy, so it may have been measured with fewer replicas`
    if (this.remarks.every(one => one.message !== message))
      this.remarks.push({ severity: 'warn', message, next: 'see the cause: shoal event list' })
    note('waiting until the policy is no longer degraded')
    const hasEnded = async () => signal.aborted || (await stateOf()) === 'ok' || undefined
    if (await poll(resyncMsMax, resyncPollMs, hasEnded)) return
    throw new ShoalError(
      'unavailable',
      `the test has stopped, because policy ${policy.name} stays degraded`,
      {
        why: `that began during the load on ${nameOf(rung)}`,
        next: 'see the cause: shoal status',
      },
    )
  }

  /**
   * Measures a volume with `shoal bench`. That command writes all over its volume, so it gets a
   * small one, and it cannot verify reads.
   */
  async #bench(loader: Peer, rung: Rung): Promise<void> {
    const { policy, signal } = this.#session
    const size = this.#extents * policy.blocks_per_extent * 4096
    const name = await createScratch(loader, 'bench', policy.name, size)
    for (const load of linkLoads) {
      signal.throwIfAborted()
      const { block_size, depth } = limited(load, this.#volumeDepth)
      const seconds = Math.ceil(this.#runtimeMs / 1000)
      const body = { rw: 'randwrite', block_size, depth, seconds } as const
      const bench = () => loader.api.call('volume.bench', { params: { name }, body })
      // Unlike the other loads, this one does not wait for the takeover of its new volume.
      const { requests, p50_us, p99_us, max_us, ...result } = await retry(
        'unavailable',
        bench,
        readyMs,
      )
      const sample = {
        requests,
        elapsed_us: result.seconds * 1e6,
        p50_us,
        p99_us,
        max_us,
        wrong: 0,
      }
      rung.results[load] = measurementOf(load, sample)
      await this.#awaitResync(rung)
    }
    this.rungs.splice(-1, 0, rung)
  }

  /**
   * Attaches a scratch volume as a block device. Returns false if the peer cannot create block
   * devices.
   */
  async #attach(loader: Peer, volume: string): Promise<boolean> {
    await loader.api.call('export.delete_of_volume', {
      params: { name: volume },
      query: { force: true },
    })
    const how = {
      via: 'auto',
      read_only: false,
      queues: 0,
      transient: true,
      no_probe: true,
    } as const
    try {
      await loader.api.call('device.attach', { body: { volume, ...how } })
      return true
    } catch (thrown) {
      if (!['unsupported', 'denied'].includes(toShoalError(thrown).code)) throw thrown
      const message = `peer ${loader.id} cannot create block devices, so none was measured`
      this.remarks.push({ severity: 'note', message, next: 'see the reason: shoal doctor' })
      return false
    }
  }
}

/** Returns a load, with at most `largeDepth` requests in flight if those are large. */
function limited(name: LoadName, largeDepth: number) {
  const load = loads[name]
  const isLarge = load.block_size === loads.large_write.block_size
  return { ...load, depth: isLarge ? Math.min(load.depth, largeDepth) : load.depth }
}

/**
 * Returns how busy each thread of a peer was during a load, from its counters before and after. The
 * counters also span the requests around the load, during which the threads are nearly idle.
 */
function threadsBetween(peer: number, [before, after]: [Counters, Counters], sample: Sample) {
  return loadsBetween(before.threads, after.threads, sample.elapsed_us).map(one => ({
    peer,
    ...one,
  }))
}
