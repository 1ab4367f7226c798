// Runs the system's tools to probe, create, check, mount and grow file systems, and converts their
// failures to errors for the operator. It decides nothing; `Mounter` does.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { ShoalError } from '../common/errors.ts'
import { isInPath } from '../common/os/program-path.ts'
import { retry } from '../common/retry.ts'
import { formatSize } from '../common/units.ts'
import { interruptTrim } from './trim.ts'

/** The file systems that Shoal can create. */
export const fileSystemTypes = ['ext4', 'xfs'] as const
/** One of `fileSystemTypes`. */
export type FileSystemType = (typeof fileSystemTypes)[number]

/** Returns whether `text` is one of `fileSystemTypes`. */
export function isFileSystemType(text: string): text is FileSystemType {
  return (fileSystemTypes as readonly string[]).includes(text)
}

/** The mount option that marks Shoal's mounts and fstab entries. mount(8) keeps it in user space. */
export const markerOption = 'x-shoal'

/** What `blkid` recognizes on a device. `type` is for example `ext4`, `crypto_LUKS` or `gpt`. */
export interface Signature {
  type: string
  isFileSystem: boolean
}

const requirements = {
  ext4: { package: 'e2fsprogs', sizeBytesMin: 16 * 2 ** 20 },
  xfs: { package: 'xfsprogs', sizeBytesMin: 300 * 2 ** 20 },
} satisfies Record<FileSystemType, object>

/**
 * The most output that is read from a program. A host with many containers has thousands of units
 * and mounts.
 */
const outputBytesMax = 2 ** 26
const blkidFoundNothing = 2
const findmntFoundNothing = 1
/**
 * The bit of e2fsck's exit status that means that errors remain. The lower bits mean that all
 * errors were corrected.
 */
const e2fsckLeftErrors = 4

/**
 * Checks that this machine can create a file system of `type` and `sizeBytes`.
 * @throws ShoalError `unsupported` if mkfs is missing; `bad_request` if the size is too small.
 */
export function checkFormattable(type: FileSystemType, sizeBytes: number): void {
  const { package: name, sizeBytesMin } = requirements[type]
  if (!isInPath(`mkfs.${type}`)) {
    throw new ShoalError('unsupported', `mkfs.${type} is not installed`, {
      next: `install the package ${name}`,
    })
  }
  if (sizeBytes >= sizeBytesMin) return
  throw new ShoalError('bad_request', `${formatSize(sizeBytes)} is too small for ${type}`, {
    next: `use a volume of at least ${formatSize(sizeBytesMin)}`,
  })
}

/** Returns the least size in bytes on which Shoal creates a file system of `type`. */
export function sizeBytesMinOf(type: FileSystemType): number {
  return requirements[type].sizeBytesMin
}

/**
 * Returns the signature on a device, or in an `area` of it in bytes, or null if it has none. That does not mean
 * it is empty.
 */
export async function probe(
  device: string,
  area?: { offset: number; size: number },
): Promise<Signature | null> {
  const bounds = area ? ['--offset', `${area.offset}`, '--size', `${area.size}`] : []
  const args = ['--probe', ...bounds, '--output', 'export', device]
  const output = await run('blkid', args, blkidFoundNothing)
  const field = (name: string) => new RegExp(`^${name}=(.*)$`, 'm').exec(output)?.[1]
  const type = field('TYPE') ?? field('PTTYPE')
  return type === undefined ? null : { type, isFileSystem: field('USAGE') === 'filesystem' }
}

/**
 * Creates a file system on a device that reads as zeros. Its blocks have 4 KiB, like those of the
 * store, so that no write needs a read-modify-write cycle.
 */
export async function format(device: string, type: FileSystemType): Promise<void> {
  if (type === 'xfs') {
    await run('mkfs.xfs', ['-q', '-K', '-b', 'size=4096', '-s', 'size=4096', device])
    return
  }
  // Zeroing the journal and the inode tables would only waste time and space.
  const zeroing = (await knowsPrezeroed()) ? 'assume_storage_prezeroed=1' : 'lazy_journal_init=1'
  await run('mkfs.ext4', ['-q', '-b', '4096', '-m', '0', '-E', `nodiscard,${zeroing}`, device])
}

/**
 * Returns whether `mkfs.ext4` has the option `assume_storage_prezeroed`, which was added in
 * e2fsprogs 1.47.
 */
async function knowsPrezeroed(): Promise<boolean> {
  const { stderr } = await promisify(execFile)('mkfs.ext4', ['-V']).catch(() => ({ stderr: '' }))
  return Number(/ 1\.(\d+)/.exec(stderr)?.[1]) >= 47
}

/** Discards the whole device. It fails if the device is mounted. */
export async function discard(device: string): Promise<void> {
  await run('blkdiscard', [device])
}

/**
 * Reads a few bytes of a device as text. A child process does so, because the call blocks while the
 * volume's I/O does, and the daemon must remain able to restore that I/O.
 */
export function readBytes(device: string, offset: number, length: number): Promise<string> {
  const range = [`bs=${length}`, 'count=1', `skip=${offset}`, 'iflag=skip_bytes']
  return run('dd', [`if=${device}`, ...range, 'status=none'])
}

/** Writes a few bytes to a device durably, in a child process. */
export async function writeBytes(device: string, offset: number, bytes: Buffer): Promise<void> {
  const range = [`seek=${offset}`, 'oflag=seek_bytes', 'conv=notrunc,fsync']
  await run('dd', [`of=${device}`, ...range, 'status=none'], 0, bytes)
}

/** Mounts `device` at `dir`, with options as for mount(8). */
export async function mount(
  device: string,
  dir: string,
  type: string,
  options: readonly string[],
): Promise<void> {
  const args = ['-t', type, '-o', [...options, markerOption].join(','), device, dir]
  await run('mount', args).catch((error: ShoalError) => {
    if (error.code !== 'io') throw error
    throw new ShoalError('io', error.message, { why: error.why, next: afterFailedMount(options) })
  })
}

/**
 * Returns the next step after a failed mount. A copy of a mounted file system has a dirty journal,
 * which a read-only device cannot replay.
 */
function afterFailedMount(options: readonly string[]): string {
  const advice = 'see the reason in dmesg'
  if (!options.includes('ro') || options.includes('norecovery')) return advice
  return `${advice}; if the journal needs recovery, mount once without ro, or skip it with -o ro,norecovery`
}

/**
 * The state in the superblock of an ext2, ext3 or ext4 file system, which says whether it needs a
 * recovery or a check.
 */
export interface ExtState {
  hasErrors: boolean
  /**
   * Whether the journal has not been replayed, which is also the case while the file system is
   * mounted.
   */
  needsRecovery: boolean
}

/**
 * Reads the state of an ext2, ext3 or ext4 file system from its superblock. Returns null for other
 * types, and if the superblock cannot be read.
 */
export async function extState(device: string, type: string): Promise<ExtState | null> {
  if (!/^ext[234]$/.test(type)) return null
  const header = await run('dumpe2fs', ['-h', device]).catch(() => null)
  if (header === null) return null
  return {
    hasErrors: /^Filesystem state:.* with errors/m.test(header),
    needsRecovery: /^Filesystem features:.* needs_recovery/m.test(header),
  }
}

/**
 * Runs the automatic repairs of e2fsck(8) on a file system that is not mounted. Its journal must have
 * been replayed, because e2fsck discards one that it cannot replay
 * (test/upstream-faults/e2fsck-drops-journal.sh).
 */
export function check(device: string): Promise<'clean' | 'damaged' | 'unchecked'> {
  return promisify(execFile)('e2fsck', ['-p', device]).then(
    () => 'clean',
    ({ code }) => {
      if (typeof code !== 'number') return 'unchecked'
      if (code & e2fsckLeftErrors) return 'damaged'
      return code < e2fsckLeftErrors ? 'clean' : 'unchecked'
    },
  )
}

/** Returns the mount points that have the `markerOption`. */
export async function markedDirs(): Promise<string[]> {
  const args = ['--mtab', '--json', '--list', '--options', markerOption, '--output', 'TARGET']
  const output = await run('findmnt', args, findmntFoundNothing)
  const found: { target: string }[] = JSON.parse(output || '{}').filesystems ?? []
  return found.map(one => one.target)
}

/** Unmounts `dir`, which writes its dirty data. It fails while a process uses the mount, other than a trim. */
export async function unmount(dir: string): Promise<void> {
  await run('umount', [dir]).catch(async (thrown: ShoalError) => {
    if (thrown.code !== 'busy' || !(await interruptTrim(dir))) throw thrown
    await retry('busy', () => run('umount', [dir]))
  })
}

/** Grows a mounted ext4 or XFS file system to the size of its device. Other types are skipped. */
export async function grow(device: string, dir: string, type: string): Promise<void> {
  if (type === 'ext4') await run('resize2fs', [device])
  if (type === 'xfs') await run('xfs_growfs', ['-d', dir])
}

/** Runs a tool and returns its stdout. An exit status of `acceptedStatus` counts as success. */
export async function run(
  tool: string,
  args: string[],
  acceptedStatus = 0,
  input?: Buffer,
): Promise<string> {
  try {
    const env = { ...process.env, LC_ALL: 'C' }
    const running = promisify(execFile)(tool, args, { env, maxBuffer: outputBytesMax })
    // If the tool ends without reading, its exit status gives the reason.
    if (input) running.child.stdin?.on('error', () => undefined).end(input)
    return (await running).stdout
  } catch (thrown) {
    const { code, stderr = '', message } = thrown as Error & { code: unknown; stderr?: string }
    if (code === acceptedStatus) return ''
    if (code === 'ENOENT') throw new ShoalError('unsupported', `${tool} is not installed`)
    const why = stderr.trim().replace(/\s*\n\s*/g, ' ') || message
    if (why.includes('No space left on device')) {
      throw new ShoalError('no_space', `${tool} failed because the pool is full`, {
        why,
        next: 'purge deleted volumes, delete others or add disks; see shoal status',
      })
    }
    throw new ShoalError(why.includes('is busy') ? 'busy' : 'io', `${tool} failed`, { why })
  }
}
