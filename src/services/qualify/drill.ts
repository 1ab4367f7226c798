// This peer's part in the drill of `shoal qualify`. It runs a writer, and keeps a file that outlives a
// power failure. While that file exists, each start of the data process is preceded by a census of the
// disks, so that no resync can hide a loss (docs/internals/qualify.md).
import { readFile, rm } from 'node:fs/promises'
import type { Static } from 'typebox'
import { type Clock, poll, sleep } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import { currentBoot } from '../../common/os/boot.ts'
import { replaceFile } from '../../common/os/replace-file.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { listBlockDevices } from '../../disk/lsblk.ts'
import type { StoragePath } from '../../disk/storage-paths.ts'
import { native } from '../../native.ts'
import {
  countLost,
  type DrillPlan,
  disksInSync,
  inSlotOrder,
  planDrill,
  regionBlocks,
  sessionOf,
  type Tally,
} from './drill-plan.ts'
import type { DrillProgressSchema, ReplicaCheckSchema, RequiredWritesSchema } from './schemas.ts'
import { blockBytes, exportOf, type Found, Workload } from './workload.ts'

/** What this peer's writer has achieved, and which disks must have all of it. */
export type DrillProgress = Static<typeof DrillProgressSchema>
/** The number of the last write that a disk must have, for each disk and volume. */
export type RequiredWrites = Static<typeof RequiredWritesSchema>
/** The result of checking one disk's replicas after a drill. */
export type ReplicaCheck = Static<typeof ReplicaCheckSchema>

/** The time after which a drill ends if the command has not asked for its progress. */
const abandonedMs = 3_600_000
/** How long to wait for the disks of a killed data process, which keeps them for a moment. */
const releaseMs = 5_000
const censusMsMax = 600_000
const barrierMs = 1_000

/** The content of `drill.json`. */
interface DrillFile {
  plan: DrillPlan
  /** The name of this peer's volume. */
  own: string
  disks: number[]
  /** The paths of those disks and of their log devices at the start. */
  paths: string[]
  /** Whether the daemon that ran the writer has shut down cleanly, which a power cut does not allow. */
  was_stopped?: boolean
  /**
   * What each disk held before it served again, keyed by its ID. The blocks are listed by volume
   * and extent. Only a disk's first census counts.
   */
  census: Record<number, (Found[] | null)[][] | 'unreadable' | 'missed'>
}

/** Dependencies of `Drill`. */
export interface DrillInit {
  cluster: ClusterPort
  paths: PeerPaths
  storagePaths: () => Promise<StoragePath[]>
  clock: Clock
}

/**
 * This peer's part in a drill of `shoal qualify`. It owns the file of the drill and this peer's
 * writer.
 */
export class Drill {
  readonly #init: DrillInit
  /**
   * The content of the drill's file: null if there is none, and undefined until it has been read.
   */
  #file: DrillFile | null | undefined
  #writer: Workload | null = null
  #askedMs: number
  /** The disks that have been seen closed while this process has run the drill. */
  readonly #closed = new Set<number>()
  #lastSave: Promise<unknown> = Promise.resolve()

  constructor(init: DrillInit) {
    this.#init = init
    this.#askedMs = init.clock.monotonicMs()
  }

  /**
   * Replaces any earlier drill, and starts to write to the volume `own`, which this peer must export.
   * @throws ShoalError `refused` unless `own` and all `volumes` are scratch volumes.
   */
  async start(volumes: readonly string[], own: string): Promise<void> {
    const { cluster, storagePaths, clock } = this.#init
    const plan = planDrill(await cluster.state(), [...new Set([...volumes, own])])
    const stored = (await storagePaths()).filter(one => one.role !== 'directory')
    const disks = stored.flatMap(one => one.disk ?? [])
    await this.end()
    this.#askedMs = clock.monotonicMs()
    const file = { plan, own, disks, paths: stored.map(one => one.path), census: {} }
    await this.#save(file)
    this.#writer = this.#workloadOf(file)
    void this.#writer.writeUntilStopped()
  }

  /**
   * Returns the progress of the drill on this peer. Its `writer` is null after a restart of this
   * process.
   * @throws ShoalError `not_found` without a drill.
   */
  async progress(): Promise<DrillProgress> {
    const { cluster, clock } = this.#init
    const { plan, disks, was_stopped = false } = await this.#require()
    this.#askedMs = clock.monotonicMs()
    // The order matters: the state must be newer than the acknowledgements, and older than the check of
    // this peer's disks.
    const writer = this.#writer?.progress() ?? null
    const current = cluster
      .catchUp()
      .then(async () => {
        const inSync = disksInSync(plan, await cluster.state(0))
        await this.#noteClosed(disks)
        return inSync.filter(({ id }) => !disks.includes(id) || this.#hasStayedOpen(id))
      })
      .catch(() => null)
    const done = new AbortController()
    const found = await Promise.race([current, sleep(barrierMs, done.signal)])
    done.abort()
    return {
      boot: currentBoot(),
      writer,
      undisturbed: found ? found.map(one => one.id) : null,
      sessions: Object.fromEntries((found || []).map(one => [one.id, sessionOf(one)])),
      uninterrupted: (found || []).filter(one => disks.includes(one.id)).map(sessionOf),
      was_stopped,
    }
  }

  /** Returns whether a disk of this peer has been open ever since this process started the drill. */
  #hasStayedOpen(disk: number): boolean {
    return this.#writer !== null && !this.#closed.has(disk)
  }

  /** Returns those of this peer's `disks` that are open, and notes the others as closed. */
  async #noteClosed(disks: readonly number[]): Promise<number[]> {
    const local = await this.#init.cluster.data.request('disk.list', {})
    const open = local.filter(one => one.state === 'open').map(one => one.disk_id)
    for (const disk of disks.filter(id => !open.includes(id))) this.#closed.add(disk)
    return disks.filter(id => open.includes(id))
  }

  /** Stops the writer, and compares each disk's census with `required`. Throws like `progress`. */
  async checkReplicas(required: RequiredWrites): Promise<ReplicaCheck[]> {
    const { plan, disks, census } = await this.#require()
    this.#writer?.stop()
    return disks.map(disk => {
      const held = census[disk]
      const none = { disk, blocks: 0, lost: 0 }
      if (typeof held === 'string') return { ...none, state: held }
      if (held === undefined)
        return { ...none, state: this.#hasStayedOpen(disk) ? 'running' : 'missed' }
      const tallies = plan.volumes.map(({ name }, index) => {
        const wanted = required.find(one => one.disk === disk && one.volume === name)
        return countLost(inSlotOrder(held[index]!), wanted?.acknowledged ?? 0)
      })
      const sum = (field: keyof Tally) => tallies.reduce((total, one) => total + one[field], 0)
      return { disk, state: 'checked', blocks: sum('blocks'), lost: sum('lost') }
    })
  }

  /**
   * Reads this peer's volume as a client does, and compares it with the first `acknowledged` writes.
   * @throws ShoalError `not_found` without a drill; `io` or `timeout` if the volume cannot be read.
   */
  async checkVolume(acknowledged: number): Promise<Tally> {
    const file = await this.#require()
    this.#writer?.stop()
    // The first writes fill the first block of every extent, so the later blocks need not be read.
    const rounds = Math.ceil(Math.max(1, acknowledged) / file.plan.volumes[0]!.pgs.length)
    const workload = this.#workloadOf(file, Math.min(rounds, regionBlocks))
    return countLost(await workload.readBack(), acknowledged)
  }

  /** Returns whether this peer takes part in a drill with the scratch volume `own`. */
  async writesTo(own: string): Promise<boolean> {
    return (await this.#load())?.own === own
  }

  /** Stops the writer, and deletes the file. Idempotent. */
  async end(): Promise<void> {
    this.#writer?.stop()
    this.#writer = null
    this.#closed.clear()
    await this.#save(null)
  }

  /**
   * Stops the writer, and records the clean shutdown in the file for the next process (rule Q5).
   * @throws if the file cannot be written.
   */
  async stop(): Promise<void> {
    if (!this.#writer || !this.#file) return
    this.#writer.stop()
    await this.#save({ ...this.#file, was_stopped: true })
  }

  /**
   * Notes the disks that the data process reopens by itself, and ends a drill that was abandoned. Call it
   * every second.
   */
  async watch(): Promise<void> {
    const { clock } = this.#init
    const file = await this.#load()
    if (!file) return
    if (clock.monotonicMs() - this.#askedMs > abandonedMs) return this.end()
    const open = await this.#noteClosed(file.disks)
    for (const disk of open.filter(id => file.census[id] === undefined)) {
      if (this.#closed.has(disk) && this.#file === file) {
        file.census[disk] = 'missed'
        await this.#save(file)
      }
    }
  }

  /** Reads the disks that have no census yet. No data process may be running. It never fails. */
  async takeCensus(log: Log): Promise<void> {
    const file = await this.#load()
    if (!file || file.disks.every(disk => disk in file.census)) return
    log.info('a drill is running; reading the disks before the data process starts')
    const done = new AbortController()
    try {
      const socket = process.env.NOTIFY_SOCKET
      if (socket) native().notify(socket, `EXTEND_TIMEOUT_USEC=${2 * censusMsMax * 1000}`)
      const reading = poll(releaseMs, 500, () => this.#readDisks(file, done.signal, log))
      await Promise.race([reading, sleep(censusMsMax, done.signal)])
      done.abort()
      for (const disk of file.disks) this.#closed.add(disk)
      await this.#save(file)
    } catch (err) {
      done.abort()
      log.error({ err }, 'failed to read the disks for the drill')
    }
  }

  /** Reads the drill's blocks from this peer's disks. Returns true if every disk has a census. */
  async #readDisks(file: DrillFile, late: AbortSignal, log: Log): Promise<true | undefined> {
    const { plan, census } = file
    const disks = file.disks.filter(disk => !(disk in census))
    const regions = disks.flatMap(disk => regionsOn(plan, disk))
    // A drive may have returned under another name.
    const unused = (await listBlockDevices().catch(() => [])).filter(one => one.refusal === null)
    const paths = [...file.paths, ...unused.map(one => one.path)]
    const request = { paths, peer_dir: this.#init.paths.dir, cluster: plan.cluster, regions }
    const reply = await native()
      .takeCensus(JSON.stringify(request))
      .catch(({ message }: Error) => log.warn({ why: message }, 'the drill has found no disk'))
    if (!reply || late.aborted) return undefined
    const read: { regions: (Found[] | null)[]; unreadable: number[] } = JSON.parse(reply)
    for (const disk of disks) {
      const own = regions.flatMap((one, at) =>
        one.disk === disk ? { ...one, found: read.regions[at] ?? null } : [],
      )
      if (own.every(one => one.found !== null)) {
        const held = plan.volumes.map(({ pgs }) => pgs.map((): Found[] | null => null))
        for (const { index, extent, found } of own) held[index]![extent] = found
        census[disk] = held
      } else if (read.unreadable.includes(disk)) census[disk] = 'unreadable'
    }
    return disks.every(disk => disk in census) || undefined
  }

  #workloadOf({ plan, own }: DrillFile, blocks = regionBlocks): Workload {
    const volume = plan.volumes.find(one => one.name === own)!
    return new Workload({
      target: exportOf(this.#init.paths.nbdSocket, volume),
      tag: volume.id,
      starts: volume.pgs.map((_, extent) => extent * plan.extentBytes),
      region_bytes: blocks * blockBytes,
      request_bytes: blockBytes,
      is_scattered: false,
    })
  }

  async #require(): Promise<DrillFile> {
    const file = await this.#load()
    if (file) return file
    throw new ShoalError('not_found', 'this peer takes part in no drill', {
      next: 'start one: shoal qualify --drill server',
    })
  }

  /**
   * Returns the drill's file, or null. A file that cannot be read counts as absent, so that it
   * cannot keep the peer from starting.
   */
  async #load(): Promise<DrillFile | null> {
    if (this.#file !== undefined) return this.#file
    const read: DrillFile | null = await readFile(this.#init.paths.drillFile, 'utf8')
      .then(JSON.parse)
      .catch(() => null)
    if (this.#file === undefined) this.#file = Array.isArray(read?.disks) ? read : null
    return this.#file
  }

  #save(file: DrillFile | null): Promise<void> {
    const path = this.#init.paths.drillFile
    this.#file = file
    const saved = this.#lastSave.then(() =>
      file ? replaceFile(path, JSON.stringify(file), 0o600) : rm(path, { force: true }),
    )
    this.#lastSave = saved.catch(() => undefined)
    return saved
  }
}

/** Returns the regions that `disk` stores, as the addon wants them, with their place in the plan. */
function regionsOn({ volumes, members, policy, extentBytes }: DrillPlan, disk: number) {
  return volumes.flatMap(({ id, pgs }, index) =>
    pgs.flatMap((pg, extent) => {
      if (!members[pg]!.includes(disk)) return []
      const blocks = { first_block: (extent * extentBytes) / blockBytes, blocks: regionBlocks }
      return { index, extent, disk, volume: id, tag: id, policy, pg, ...blocks }
    }),
  )
}
