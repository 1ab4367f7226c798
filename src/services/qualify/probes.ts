// This peer's part in the ladder of `shoal qualify`: it describes its machine, reads its counters, and
// runs one load at a time on a scratch volume (docs/internals/qualify.md).
import { readFile } from 'node:fs/promises'
import { availableParallelism, cpus } from 'node:os'
import type { Static } from 'typebox'
import { type Clock, sleep } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { currentBoot } from '../../common/os/boot.ts'
import { readThreads } from '../../common/os/thread-times.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { Random } from '../../common/random.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { WriteCacheWatch } from '../../disk/write-cache.ts'
import { readMachine } from '../doctor/machine.ts'
import type { CountersSchema, LoadSchema, MachineSchema } from './schemas.ts'
import { exportOf, findScratchVolume, type Sample, Workload } from './workload.ts'

/** The hardware of a peer. */
export type MachineView = Static<typeof MachineSchema>
/** The counters of a peer's data process and drives. */
export type CountersView = Static<typeof CountersSchema>
/** One load. With `disks`, it uses only extents that are stored on no other disk. */
export type LoadRequest = Static<typeof LoadSchema>

/**
 * How long a drive may take to report the state of its write cache, after which that is described
 * as unknown.
 */
const answerMs = 10_000

/** Dependencies of `Probes`. */
export interface ProbesInit {
  cluster: ClusterPort
  paths: PeerPaths
  caches: WriteCacheWatch
  dataPid: () => number | null
  clock: Clock
  random: Random
}

/**
 * Runs the measurements of `shoal qualify` on this peer. It keeps the last write load, which the
 * next read verifies.
 */
export class Probes {
  readonly #init: ProbesInit
  #last: { key: string; workload: Workload } | undefined

  constructor(init: ProbesInit) {
    this.#init = init
  }

  async machine(): Promise<MachineView> {
    const { cluster, caches, paths } = this.#init
    await caches.check()
    await Promise.race([caches.idle(), sleep(answerMs, AbortSignal.timeout(answerMs))])
    const disks = await cluster.data.request('disk.list', {})
    const logged = disks.filter(disk => disk.stats.log_device_bytes).map(disk => disk.disk_id)
    const { kernel, memoryBytes, hypervisor } = await readMachine(paths.dir)
    return {
      kernel,
      processor: cpus()[0]?.model ?? '',
      cores: availableParallelism(),
      memory: memoryBytes,
      is_virtual: hypervisor !== null,
      boot: currentBoot(),
      drives: caches.drives().map(({ user: { role, disk }, drive }) => ({
        role,
        disk,
        has_log: disk !== null && logged.includes(disk),
        ...drive,
      })),
    }
  }

  /** Reads the counters of the drives that `machine` has found, and of the data process. */
  async counters(): Promise<CountersView> {
    const { caches, dataPid, clock } = this.#init
    const nodes = [...new Set(caches.drives().map(one => one.drive.node))]
    const time_us = clock.monotonicMs() * 1000
    const [threads, drives] = await Promise.all([
      readThreads(dataPid()),
      Promise.all(nodes.map(readFlushes)),
    ])
    return { time_us, threads, drives }
  }

  /**
   * Runs a load through the volume's block device if it has one, and otherwise through its export.
   * @throws ShoalError `refused` for another than a scratch volume; `conflict` for a read without its
   *   write, or if the disks have no extent; `io` or `timeout` if the requests fail.
   */
  async measure(request: LoadRequest, signal: AbortSignal): Promise<Sample> {
    const { direction, depth, ms, ...place } = request
    const key = JSON.stringify([place.volume, place.disks, place.extents, place.block_size])
    if (direction === 'write') {
      this.#last?.workload.stop()
      this.#last = { key, workload: await this.#prepare(request) }
    }
    if (this.#last?.key !== key) {
      throw new ShoalError('conflict', 'a read must follow a write to the same blocks', {
        next: 'make sure that only one shoal qualify runs, and repeat it',
      })
    }
    const { workload } = this.#last
    const stop = () => workload.stop()
    signal.addEventListener('abort', stop)
    const running = workload.measure(direction, depth, ms)
    return running.finally(() => signal.removeEventListener('abort', stop))
  }

  /** Ends a load that is running. */
  stop(): void {
    this.#last?.workload.stop()
  }

  async #prepare({ volume: name, disks, extents, block_size }: LoadRequest): Promise<Workload> {
    const { cluster, paths, random } = this.#init
    const { volume, extentBytes, pgs } = findScratchVolume(await cluster.state(), name)
    const isUsed = (members: number[]) => members.every(disk => disks?.includes(disk) ?? true)
    const starts = pgs.flatMap((pg, extent) => (isUsed(pg.members) ? extent * extentBytes : []))
    if (starts.length === 0) {
      throw new ShoalError('conflict', `${name} has no extent on the disks ${disks?.join(', ')}`, {
        next: 'wait until shoal status shows no running task, and repeat the command',
      })
    }
    const served = await cluster.data.request('device.list', {})
    const device = served.find(one => one.volume_id === volume.id && one.kind !== 'export')
    // The path of a fenced device may lead to another volume.
    const path = device?.state === 'active' ? device.path : null
    return new Workload({
      target: path === null ? exportOf(paths.nbdSocket, volume) : { path },
      tag: Number.parseInt(random.hex(6), 16),
      starts: starts.slice(0, extents),
      region_bytes: extentBytes,
      request_bytes: Math.min(block_size, extentBytes),
      is_scattered: true,
    })
  }
}

/** Reads the flush counters of a drive (Documentation/block/stat.rst). */
export async function readFlushes(node: string): Promise<CountersView['drives'][number]> {
  const text = await readFile(`/sys/block/${node}/stat`, 'utf8').catch(() => '')
  const [flushes = 0, flush_ms = 0] = text.trim().split(/\s+/).slice(15).map(Number)
  return { node, flushes, flush_ms }
}
