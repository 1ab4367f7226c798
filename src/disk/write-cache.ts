// Compares the write cache of each drive with what Linux believes. Linux sends no flush to a drive whose
// cache it takes to be off, and a power failure then loses acknowledged writes
// (Documentation/block/writeback_cache_control.rst). `shoal status` and `shoal qualify` report that.
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { readdir, readFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import type { MachineFinding } from '../common/machine-finding.ts'
import { layersOf } from '../common/os/device-stack.ts'
import type { StoragePath } from './storage-paths.ts'

const smartctlTimeoutMs = 30_000

/** Whether a drive's volatile write cache is enabled. */
export type CacheState = 'on' | 'off' | 'unknown'

/** What Linux knows about a drive. */
export interface Drive {
  /** The kernel's name, such as `sdb`. */
  node: string
  model: string
  is_rotational: boolean
  is_zoned: boolean
  /** Whether Linux assumes that the drive has a volatile write cache, and thus sends it flushes. */
  is_flushed: boolean
  /** Whether a synchronous write bypasses the cache (force unit access), and needs no flush. */
  has_fua: boolean
  /**
   * Whether the write cache is on according to the driver, which a setting in sysfs does not
   * change.
   */
  cache: CacheState
}

/** Returns the drives and loop devices that store `path`. It reads only sysfs. */
export async function drivesUnder(path: string, sysfs = '/sys'): Promise<Drive[]> {
  const layers = (await layersOf(path, sysfs)).filter(layer => layer.id.startsWith('/dev/'))
  const nodes = [...new Set(layers.map(layer => basename(layer.path)))]
  const drives = await Promise.all(nodes.map(node => describeDrive(node, sysfs)))
  return drives.filter(drive => drive !== null)
}

/**
 * Describes the drive with the kernel name `node`. Returns null for a partition, and for a device
 * that is built on others.
 */
export async function describeDrive(node: string, sysfs = '/sys'): Promise<Drive | null> {
  const dir = join(sysfs, 'block', node)
  const read = async (name: string) =>
    (await readFile(join(dir, name), 'utf8').catch(() => '')).trim()
  const list = (name: string) => readdir(join(dir, name)).catch(() => [])
  const mode = await read('queue/write_cache')
  if (mode === '' || (await list('slaves')).length > 0) return null
  const [scsiDisk] = await list('device/scsi_disk')
  const type = await read(scsiDisk ? `device/scsi_disk/${scsiDisk}/cache_type` : 'cache_type')
  const is_flushed = mode === 'write back'
  const has_fua = (await read('queue/fua')) === '1'
  // The cache of a loop device is the page cache of its file. Drivers offer FUA only with a cache.
  const isOn = is_flushed || has_fua || type.startsWith('write back') || existsSync(`${dir}/loop`)
  // The SCSI driver reads the setting only when it finds the drive.
  const otherwise = scsiDisk ? 'unknown' : 'off'
  return {
    node,
    model: await read('device/model'),
    is_rotational: (await read('queue/rotational')) === '1',
    is_zoned: !['', 'none'].includes(await read('queue/zoned')),
    is_flushed,
    has_fua,
    cache: isOn ? 'on' : otherwise,
  }
}

/** Interprets the output of `smartctl --get=wcache` for an ATA or a SCSI drive. */
export function parseCacheState(output: string): CacheState {
  const state = /^(?:Write cache|Writeback Cache) is:\s+(Enabled|Disabled)/m.exec(output)?.[1]
  if (state === undefined) return 'unknown'
  return state === 'Enabled' ? 'on' : 'off'
}

/**
 * Asks an ATA or SCSI drive itself, unless it is in standby. It never fails, but does not settle while
 * smartctl is stuck in the kernel.
 */
export function askDrive(node: string): Promise<CacheState> {
  const env = { ...process.env, LC_ALL: 'C' }
  const args = ['--nocheck=standby', '--get=wcache', `/dev/${node}`]
  const limits = { env, timeout: smartctlTimeoutMs, killSignal: 'SIGKILL' } as const
  return new Promise(resolve => {
    execFile('smartctl', args, limits, (_, output) => resolve(parseCacheState(output)))
  })
}

/** Returns whether the drive keeps writes in a cache that Linux never flushes. */
export function isUnflushed(drive: Pick<Drive, 'cache' | 'is_flushed'>): boolean {
  return drive.cache === 'on' && !drive.is_flushed
}

/** Dependencies of `WriteCacheWatch`. */
export interface WriteCacheWatchInit {
  paths: () => Promise<StoragePath[]>
  ask: (node: string) => Promise<CacheState>
  sysfs?: string
}

/**
 * Checks this peer's drives for write caches that Linux does not flush, and remembers their last
 * answers.
 */
export class WriteCacheWatch {
  readonly #init: WriteCacheWatchInit
  #used: { user: StoragePath; drive: Drive }[] = []
  readonly #answers = new Map<string, CacheState>()
  readonly #asking = new Map<string, Promise<void>>()

  constructor(init: WriteCacheWatchInit) {
    this.#init = init
  }

  /** Reads sysfs, and begins to ask the drives of which it is unsure. A hung one delays no other. */
  async check(): Promise<void> {
    const found = (await this.#init.paths()).map(async user =>
      (await drivesUnder(user.path, this.#init.sysfs)).map(drive => ({ user, drive })),
    )
    this.#used = (await Promise.all(found)).flat()
    const unsure = this.#used
      .filter(one => one.drive.cache === 'unknown')
      .map(one => one.drive.node)
    for (const node of this.#answers.keys()) if (!unsure.includes(node)) this.#answers.delete(node)
    for (const node of unsure) if (!this.#asking.has(node)) this.#asking.set(node, this.#ask(node))
  }

  /** Resolves when the drives have answered. */
  async idle(): Promise<void> {
    await Promise.all(this.#asking.values())
  }

  /** Returns each drive once for each disk, log device or peer directory that is stored on it. */
  drives(): { user: StoragePath; drive: Drive }[] {
    return this.#used.map(({ user, drive }) => ({
      user,
      drive: { ...drive, cache: this.#answers.get(drive.node) ?? drive.cache },
    }))
  }

  findings(): MachineFinding[] {
    const unflushed = this.drives().filter(one => isUnflushed(one.drive))
    return [...Map.groupBy(unflushed, one => one.drive.node)].map(([node, uses]) => {
      const users = uses.map(({ user }) => describeUser(user)).join(' and ')
      const dir = `/sys/block/${node}`
      const rescan = node.startsWith('sd') ? `echo 1 >${dir}/device/rescan; ` : ''
      return {
        health: 'error',
        code: 'write_cache_unflushed',
        message: `/dev/${node}, which holds ${users}, has a write cache that Linux does not flush; a power failure can lose acknowledged writes`,
        next: `run: ${rescan}echo write back >${dir}/queue/write_cache; then remove the rule or script that changes the setting`,
      }
    })
  }

  /**
   * Asks a drive whether its write cache is on. A drive that does not answer, for example in
   * standby, keeps its last answer.
   */
  async #ask(node: string): Promise<void> {
    const answer = await this.#init.ask(node)
    if (answer !== 'unknown') this.#answers.set(node, answer)
    this.#asking.delete(node)
  }
}

function describeUser({ role, disk }: StoragePath): string {
  if (role === 'disk') return `disk ${disk}`
  return role === 'log' ? 'a log device' : 'the peer directory'
}
