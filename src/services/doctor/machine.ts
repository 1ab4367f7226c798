// Collects the properties of this machine that Shoal depends on, mostly from /proc and /sys.
// machine-checks.ts evaluates them.

import { existsSync, readFileSync, readlinkSync } from 'node:fs'
import { readFile, statfs } from 'node:fs/promises'
import { release, totalmem } from 'node:os'
import { dirname, join } from 'node:path'
import { exists } from '../../common/os/exists.ts'
import { detectHypervisor } from '../../common/os/hypervisor.ts'
import { parseMountTable } from '../../filesystems/mount-table.ts'

/** The link of the machine's first PID namespace, whose number is fixed (`PROC_PID_INIT_INO`). */
const initialPidNamespace = 'pid:[4026531836]'

/** The properties of a machine, as the calling process sees them. */
export interface Machine {
  kernel: string
  isRoot: boolean
  /** The name of the hypervisor; null on bare metal. */
  hypervisor: string | null
  /** The sysctl kernel.io_uring_disabled; null if the kernel lacks it. */
  ioUringDisabled: number | null
  /** Whether the driver is loaded or can be loaded; likewise `hasNbd`. */
  hasUblk: boolean
  hasNbd: boolean
  swapCount: number
  /** The cgroup's memory.swap.max; null if unlimited. */
  swapMaxBytes: number | null
  memoryBytes: number
  /** The soft limit on open files; infinite if unlimited or unknown. */
  openFilesMax: number
  dir: Directory
  /** The directories at which only this process's container or sandbox keeps a volume mounted. */
  isolatedMounts: string[]
}

/** The peer directory and the file system that it is on. */
export interface Directory {
  path: string
  /** The statfs `f_type`. */
  fileSystem: number
  freeBytes: number
}

/** Reads the machine's properties. The peer directory `dir` need not exist yet. */
export async function readMachine(dir: string): Promise<Machine> {
  const kernel = release()
  const group = read('/proc/self/cgroup')?.match(/^0::(\/.*)$/m)?.[1]
  const groupFile = (name: string) =>
    group === undefined ? null : parseCount(read(join('/sys/fs/cgroup', group, name)))
  return {
    kernel,
    isRoot: process.getuid?.() === 0,
    hypervisor: detectHypervisor(),
    ioUringDisabled: parseCount(read('/proc/sys/kernel/io_uring_disabled')),
    hasUblk: existsSync('/dev/ublk-control') || (await hasModule(kernel, 'ublk_drv')),
    hasNbd: existsSync('/sys/module/nbd') || (await hasModule(kernel, 'nbd')),
    swapCount: Math.max(0, (read('/proc/swaps') ?? '').trim().split('\n').length - 1),
    swapMaxBytes: groupFile('memory.swap.max'),
    memoryBytes: Math.min(totalmem(), groupFile('memory.max') ?? Number.POSITIVE_INFINITY),
    openFilesMax: readOpenFileLimit(),
    dir: await statDirectory(dir),
    isolatedMounts: findIsolatedMounts(),
  }
}

/** Describes the file system of the directory, or of its nearest existing ancestor. */
async function statDirectory(wanted: string): Promise<Directory> {
  const { type, bavail, bsize } = await statfs(await nearestExisting(wanted))
  return { path: wanted, fileSystem: type, freeBytes: bavail * bsize }
}

/** Returns `path` if it exists, and otherwise its nearest ancestor that does. */
export async function nearestExisting(path: string): Promise<string> {
  return (await exists(path)) || dirname(path) === path ? path : nearestExisting(dirname(path))
}

/** Finds the mounts of ublk and nbd devices that an unmount on the host would not end. */
function findIsolatedMounts(): string[] {
  const ownNamespace = readLink('/proc/self/ns/mnt')
  const isSandboxed = ownNamespace !== (readLink('/proc/1/ns/mnt') ?? ownNamespace)
  const isInContainer =
    (readLink('/proc/self/ns/pid') ?? initialPidNamespace) !== initialPidNamespace
  if (!isSandboxed && !isInContainer) return []
  return parseMountTable(read('/proc/self/mountinfo') ?? '')
    .filter(mount => /^\/dev\/(ublkb|nbd|shoal\/)/.test(mount.source) && mount.isPrivate)
    .map(mount => mount.dir)
}

function readLink(path: string): string | null {
  try {
    return readlinkSync(path)
  } catch {
    return null
  }
}

async function hasModule(kernel: string, name: string): Promise<boolean> {
  const lists = ['modules.dep', 'modules.builtin'].map(file => `/lib/modules/${kernel}/${file}`)
  const texts = await Promise.all(lists.map(path => readFile(path, 'utf8').catch(() => '')))
  return texts.some(text => text.includes(`/${name}.ko`))
}

function readOpenFileLimit(): number {
  const soft = read('/proc/self/limits')?.match(/^Max open files +(\S+)/m)?.[1]
  return soft === undefined || soft === 'unlimited' ? Number.POSITIVE_INFINITY : Number(soft)
}

function parseCount(text: string | null): number | null {
  return text !== null && /^\d+\s*$/.test(text) ? Number(text) : null
}

function read(path: string): string | null {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return null
  }
}
