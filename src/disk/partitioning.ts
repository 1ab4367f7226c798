// Divides a drive into equal partitions with sfdisk, for `shoal disk add`. Each store has
// one thread, so several let a fast drive use several cores. `Disks` checks first that the drive
// may be overwritten.
import { readFile, realpath } from 'node:fs/promises'
import { basename } from 'node:path'
import { poll } from '../common/clock.ts'
import { checkDiskSize } from '../common/disk-size.ts'
import { partitionsOf } from '../common/drive-labels.ts'
import { ShoalError } from '../common/errors.ts'
import { layersOf } from '../common/os/device-stack.ts'
import { runBounded, statDisk } from '../common/os/unresponsive.ts'
import { shellQuote } from '../common/text/shell-quote.ts'

const MiB = 2 ** 20
const sfdiskMs = 60_000
/** How long the nodes of the new partitions may take to appear. */
const nodesMs = 15_000

/** Returns the script for sfdisk that divides `size` bytes. The first and the last MiB hold the GPT. */
export function partitionScript(size: number, count: number): string {
  const each = Math.floor((Math.floor(size / MiB) - 2) / count)
  checkDiskSize(Math.max(0, each) * MiB)
  const lines = Array.from(
    { length: count },
    (_, at) => `start=${1 + at * each}MiB, size=${each}MiB, name=shoal-${at + 1}`,
  )
  return ['label: gpt', ...lines, ''].join('\n')
}

/** Returns the size of the drive at `path` in bytes, or null unless the kernel can partition it. */
export async function sizeOfWholeDrive(path: string): Promise<number | null> {
  const [top] = (await statDisk(path))?.isBlockDevice() ? await layersOf(path) : []
  const range =
    top && (await readFile(`/sys/block/${basename(top.path)}/ext_range`, 'utf8').catch(() => ''))
  return top && Number(range) > 1 ? top.end : null
}

/** Returns whether sfdisk is installed, and new partitions appear in /dev. In a container they may not. */
export async function canDivide(): Promise<boolean> {
  const mounts = await readFile('/proc/self/mounts', 'utf8')
  const topmost = mounts.split('\n').findLast(line => line.split(' ')[1] === '/dev')
  if (topmost?.split(' ')[2] !== 'devtmpfs') return false
  return typeof (await runBounded('sfdisk', ['--version'], sfdiskMs)) !== 'string'
}

/** Like `sizeOfWholeDrive`. @throws ShoalError `bad_request` instead of returning null. */
async function requireWholeDrive(path: string): Promise<number> {
  const size = await sizeOfWholeDrive(path)
  if (size !== null) return size
  throw new ShoalError('bad_request', `${path} cannot be divided into stores`, {
    why: 'it is not a whole drive that the kernel can partition',
    next: 'give a drive, such as /dev/nvme1n1; or create several partitions or logical volumes, and add each',
  })
}

/**
 * Returns the paths that `divideDrive` would return, and changes nothing.
 * @throws ShoalError `bad_request` if `path` is no drive, or is too small.
 */
export async function plannedPartitions(path: string, count: number): Promise<string[]> {
  partitionScript(await requireWholeDrive(path), count)
  return partitionsOf(await realpath(path), count)
}

/**
 * Replaces the contents of the drive at `path` by `count` partitions, and returns their paths.
 * @throws ShoalError `bad_request` if it is no drive or too small; `unsupported` without sfdisk; `io`.
 */
export async function divideDrive(path: string, count: number): Promise<string[]> {
  const script = partitionScript(await requireWholeDrive(path), count)
  const device = await realpath(path)
  await runSfdisk(device, script)
  // The new partitions may overlap earlier ones, which the kernel must forget first. If a step fails, the
  // wait below tells.
  await runBounded('partx', ['--delete', device], sfdiskMs)
  await runBounded('partx', ['--update', device], sfdiskMs)
  const paths = partitionsOf(device, count)
  const exist = async () => (await Promise.all(paths.map(statDisk))).every(Boolean) || undefined
  if (await poll(nodesMs, 100, exist)) return paths
  throw new ShoalError('io', `${path} was partitioned, but ${paths[0]} has not appeared`, {
    next: `run partx -a ${shellQuote(device)}, and add each partition with shoal disk add`,
  })
}

async function runSfdisk(device: string, script: string): Promise<void> {
  // With --no-tell-kernel, sfdisk flushes only this drive. Otherwise it waits for every file system of the
  // machine, also for a volume that needs this very drive
  // (test/upstream-faults/sfdisk-syncs-all-file-systems.sh).
  const args = ['--quiet', '--no-tell-kernel', '--wipe', 'always', '--wipe-partitions', 'always']
  const ending = await runBounded('sfdisk', [...args, device], sfdiskMs, process.env, script)
  if (ending === 'missing') {
    throw new ShoalError('unsupported', 'sfdisk is not installed', {
      next: 'install it (Debian: fdisk), or partition the drive yourself and add each partition',
    })
  }
  if (ending !== 'hung' && ending.status === 0) return
  const message = ending === 'hung' ? '' : ending.stderr.trim().split('\n')[0]
  throw new ShoalError('io', `${device} could not be partitioned`, {
    why: message || 'sfdisk did not finish',
    next: 'check that nothing uses the drive, and the kernel log',
  })
}
