// Loads the native addon (native/crates/binding) and checks its version. This is the only module
// that imports the addon; the rest of the program calls `native()`.

import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { dataProgram } from './common/data-program.ts'
import { type ErrorCode, repeatAdvised, ShoalError } from './common/errors.ts'
import { startDaemonCommand } from './common/os/start-daemon.ts'
import { packageRoot, programVersion } from './common/version.ts'

/** An NBD export of this peer. */
export interface TransferExport {
  socket: string
  name: string
}

/** The bytes from `start` up to `end`, which is excluded. */
export interface ByteRange {
  start: number
  end: number
}

/** A changed range of a volume, in bytes. */
export interface ChangedRange {
  offset: number
  length: number
  /** The range now reads as zeros. */
  zero: boolean
}

/** The bytes of a stream's data records, and those that its zero records cover. */
export interface StreamTotals {
  data: number
  zeros: number
}

/** The header of a stream. A full stream has no `from`. */
export interface StreamHeader {
  from?: string
  to?: string
  size: number
  /**
   * What the stream records about its snapshots besides their names. A plain `rbd diff v1` stream
   * has none.
   */
  origin?: StreamOrigin
}

/** The identities of the snapshots of a Shoal stream, and the block size of their volume. */
export interface StreamOrigin {
  from?: string
  to: string
  blockSize: number
}

/** What a stream contains. Without an `origin`, it is a plain `rbd diff v1` stream. */
export interface StreamSelection {
  from?: string
  to: string
  origin?: StreamOrigin
  /** The byte from which an interrupted transfer resumes. */
  start: number
  /** A full stream also zeroes the ranges without data. */
  zeroesGaps: boolean
}

/**
 * What a client needs to open one connection to a data channel, including the CA (`ca`) that has
 * issued the channel's certificate for `host`.
 */
export interface ChannelOffer {
  ticket: string
  host: string
  ca: string
}

/** The size and the SHA-256 of a stored object. */
export interface ObjectContent {
  bytes: number
  sha256: string
}

/**
 * The size and checksum of an object that is to be uploaded. A part of a backup has a CRC-32, which
 * is cheaper than SHA-256.
 */
export type UploadContent = ObjectContent | { bytes: number; crc32: number }

/** A part that has been built. `digest` is its SHA-256 before its encryption. */
export interface PackedPart {
  /** The size and the CRC-32 of the object. */
  bytes: number
  crc32: number
  digest: string
}

/** The HTTP status of an operation, and the body of a reply that is not an object. */
export interface ObjectStatus {
  status: number
  text: string
  /** The reply names a version or a delete marker, so its bucket keeps versions. */
  isVersioned?: boolean
}

/** One object of a backup, which stays in the addon's memory. Reading its content consumes it. */
export interface BackupObject {
  setText(text: string): ObjectContent
  /**
   * Returns the content of the object as text. Returns null if the object is no text, or cannot be
   * decrypted.
   */
  text(): string | null
  /** Builds the part for a range of the volume, from the ascending `changes` within it. */
  pack(
    source: TransferExport,
    part: ByteRange & { from?: string; origin: StreamOrigin; changes: ChangedRange[] },
  ): Promise<PackedPart | Failure>
  /** Returns the SHA-256 of the object as it is stored, without consuming it. */
  digest(): Promise<{ sha256: string } | Failure>
  /** Returns the MD5 of the object as it is stored, without consuming it. */
  md5(): Promise<Buffer | Failure>
  /**
   * Verifies the part, and moves its content `into` an empty one. The result has the `ranges` that it writes,
   * in ascending order, and the bytes of its `data`. Damage is a `bad_request`.
   */
  unpack(
    expected: ByteRange & { identity: string; digest?: string },
    into: BackupPart,
  ): Promise<{ digest: string; data: number; ranges: ByteRange[] } | Failure>
  useConnections(pool: object): void
  /** Makes an HTTP request. A PUT sends the object, and a successful GET replaces it. */
  request(
    method: string,
    url: string,
    headers: Record<string, string>,
  ): Promise<ObjectStatus | Failure>
  readFile(path: string): Promise<ObjectStatus | Failure>
  /** Creates the file durably and atomically, through the file name `temporary`. */
  writeFile(root: string, key: string, temporary: string): Promise<ObjectStatus | Failure>
  /**
   * Writes the object as a new file in an existing directory. If the file exists, it stays, and the
   * status is 412.
   */
  createFile(directory: string, name: string, temporary: string): Promise<ObjectStatus | Failure>
  listDirectory(path: string): Promise<DirectoryEntry[] | Failure>
  /**
   * Removes the file of the object `key`, and succeeds also if there is none. It removes the
   * folders of a backup chain with their last file.
   */
  removeFile(root: string, key: string): Promise<ObjectStatus | Failure>
  /** Returns a number that changes while an operation on a file or a directory advances. */
  progress(): number
  close(): void
}

/** The verified content of a part, which stays in the addon's memory until it is closed. */
export interface BackupPart {
  /** Writes the part's data that lies `within` some ranges to the export, durably. */
  write(target: TransferExport, within: ByteRange[]): Promise<StreamTotals | Failure>
  /** Makes a running `write` fail, and frees the content. */
  close(): void
}

/** The connection of one NBD client to an exported backup. It has one read at a time. */
export interface ImageConnection {
  /**
   * Answers the previous read, with EIO unless it `isComplete`, and waits for the next one. The result has no
   * `read` once the client has left.
   */
  next(isComplete: boolean): Promise<{ read?: ByteRange } | Failure>
  /**
   * Copies the data of `part` that lies `within` some ranges into the reply to the current read,
   * which starts as zeros.
   */
  fill(part: BackupPart, within: ByteRange[]): void
  close(): void
}

/** A file with its size, or a directory. */
export interface DirectoryEntry {
  name: string
  bytes?: number
  /** The version tag of the file, which changes when it is written or replaced. */
  etag?: string
}

interface Failure {
  code: ErrorCode
  message: string
}

/** One comparison, digest, send or receive. Its methods run on a worker thread; see `unwrap`. */
export interface Transfer {
  /** Lists the ranges that changed since the snapshot `base`, or else those that hold data. */
  changes(
    source: TransferExport,
    base: string | null,
    offset: number,
    limit: number,
  ): Promise<ChangedRange[] | Failure>
  /** Returns the first `bytes` of the export, or all of a smaller one. */
  readStart(source: TransferExport, bytes: number): Promise<Buffer | Failure>
  /** Hashes every byte of the export if `isRaw`, and otherwise its blocks that are not zeros. */
  digest(source: TransferExport, isRaw: boolean): Promise<{ sha256: string } | Failure>
  /** Zeroes the data of the export `within` some ascending ranges. */
  clear(target: TransferExport, within: ByteRange[]): Promise<StreamTotals | Failure>
  /** Reads the data of the export within a range, and fails with `io` at a block that is lost. */
  readThrough(source: TransferExport, within: ByteRange): Promise<StreamTotals | Failure>
  /** Copies ranges of the raw image on `fd` to the same places in the export. */
  copyRanges(
    target: TransferExport,
    fd: number,
    ranges: ByteRange[],
  ): Promise<StreamTotals | Failure>
  /** Adds up the changes since the snapshot `base`, from the byte `start` on. */
  measure(
    source: TransferExport,
    base: string | null,
    start: number,
  ): Promise<StreamTotals | Failure>
  /** Opens the channel that the methods below use if their `fd` is null. */
  connect(address: string, offer: ChannelOffer): Promise<{ ticket: string } | Failure>
  /** Duplicates the socket of a channel's client, for `accept`. */
  adopt(fd: number): void
  /**
   * Opens the server's end of a channel, on the socket from `adopt`. Both arguments are in PEM
   * format.
   */
  accept(certificate: string, key: string): Promise<{ ticket: string } | Failure>
  /** Writes a stream of the exported snapshot. */
  send(
    source: TransferExport,
    selection: StreamSelection,
    fd: number | null,
  ): Promise<StreamTotals | Failure>
  /** Reads the header of a stream. `receive` or `forward` continues with its records. */
  readHeader(fd: number | null): Promise<StreamHeader | Failure>
  forward(fd: number | null): Promise<StreamTotals | Failure>
  /** Reads the start of a raw image. `container` names the format if it looks like something else. */
  openImage(fd: number): Promise<{ container?: string } | Failure>
  /**
   * Starts to read a raw image as if it were a stream, and returns the header of that stream. The
   * stream fails unless the image has `size` bytes.
   */
  streamImage(size: number): Promise<StreamHeader | Failure>
  /** Returns the sparse digest of the image of `streamImage`, once all of it has been read. */
  imageDigest(): { sha256: string } | null
  /** Writes the raw image of an export, or else of the full stream of `readHeader`. */
  writeImage(source: TransferExport | null, fd: number): Promise<StreamTotals | Failure>
  /**
   * Returns the offset up to which `receive` has durably written a stream whose records are in
   * ascending order.
   */
  position(): number
  receive(target: TransferExport): Promise<StreamTotals | Failure>
  /** Returns the progress in bytes. The total is 0 until it is known. */
  progress(): [done: number, total: number]
  /** Closes the connections, which makes a running method fail. */
  close(): void
}

/** One `shoal rescue`. Requests and results are JSON; see src/cli/rescue.ts. */
export interface Rescue {
  list(input: string): Promise<string>
  extract(extraction: string): Promise<string>
  /** Returns the progress of `extract` in bytes. The total is 0 until it is known. */
  progress(): [done: number, total: number]
  /** Makes `extract` fail, and remove its file. */
  cancel(): void
}

/** A disk that is held exclusively for `shoal disk erase`. Sizes are bytes. */
export interface Eraser {
  /**
   * Returns the size of the disk, and what it holds. `foreign` describes what other software has
   * written; `clusterId` and `disk` identify a store. `isHalfErased` is set after an interrupted erasure.
   */
  content(): {
    size: number
    isHalfErased: boolean
    clusterId?: string
    disk?: number
    foreign?: string
  }
  erase(): Promise<void>
  progress(): [done: number, total: number]
}

/** The loads of `shoal qualify`. Results are JSON; see src/services/qualify/workload.ts. */
export interface NativeWorkload {
  write(depth: number, ms: number): Promise<string>
  read(depth: number, ms: number): Promise<string>
  writeUntilStopped(): Promise<void>
  progress(): string
  readBack(): Promise<string>
  stop(): void
}

interface Addon {
  Workload: new (spec: string) => NativeWorkload
  /** Reads the replicas of a drill from the disks of a stopped peer. */
  takeCensus(request: string): Promise<string>
  /** Opens a disk for erasing. Throws if the disk is in use or cannot be read. */
  Eraser: new (
    path: string,
  ) => Eraser
  Rescue: new () => Rescue
  /**
   * Creates a transfer. If `backgroundLimit` is given, the transfer yields to clients. That limit
   * is in bytes per second, or 0 for none.
   */
  Transfer: new (
    backgroundLimit?: number,
  ) => Transfer
  /**
   * Creates an empty object of a backup. `key` is an age identity of 32 bytes, and `limit` bounds
   * `pack` in bytes per second.
   */
  BackupObject: new (
    key: Buffer | null,
    limit: number | null,
  ) => BackupObject
  BackupPart: new () => BackupPart
  /** Duplicates the socket `fd` of an NBD client, and offers it an image of `size` bytes. */
  ImageConnection: new (
    fd: number,
    name: string,
    size: number,
  ) => ImageConnection
  /**
   * Creates a pool of HTTP connections to one server, whose certificate one of the authorities in
   * `ca` must have issued.
   */
  HttpConnections: new (
    ca: string,
    proxy?: string,
  ) => object
  /** The version of the Rust workspace that the addon was built from. */
  version(): string
  /**
   * Starts a detached process that is marked as an I/O flusher, and returns its PID. `env` holds
   * `NAME=value` entries.
   */
  spawnData(argv: string[], env: string[], logPath: string): number
  /** Returns the memory that Node.js has freed to the kernel. It takes about a millisecond. */
  trimHeap(): void
  /** Locks a file until `fd` is closed. Returns false if another process holds the lock. */
  lockFile(fd: number): boolean
  /** Takes a shared lock of fcntl(2) until `fd` is closed. Returns false if another process has an exclusive one. */
  lockFileShared(fd: number): boolean
  /** Sends a state such as `READY=1` to the service manager (sd_notify). */
  notify(socket: string, state: string): void
  /** Returns the credentials of the process at the other end of a unix socket. */
  peerCredentials(fd: number): { pid: number; uid: number; gid: number }
  /** Removes a volume's device while no daemon is running, and returns the device's path. */
  forceDetach(deviceDir: string, volume: string): string
  /** Denies a block device to the control groups that were granted exactly that device. */
  revokeDevice(major: number, minor: number): Promise<void>
  /** Removes all devices of a stopped peer but keeps their attachments, and returns their paths. */
  removeDevices(deviceDir: string): string[]
  /**
   * Applies a cluster command to a copy of the state: `DryRun` in, `DryRunResult` out, as JSON. Only
   * tests use it, and the addons of the demo and the packages lack it.
   */
  dryRun?(json: string): string
}

const addonPath = join(packageRoot, 'native/shoal.node')
let loaded: Addon | undefined

/**
 * Returns the addon, loading it on first use.
 *
 * @throws ShoalError `unsupported` if it is not built, cannot be loaded or has another version.
 */
export function native(): Addon {
  loaded ??= checkVersion(load())
  return loaded
}

/**
 * Returns what `Eraser.content` reports for the disk at `path`, without keeping it open. A child process
 * opens it, because only the garbage collector closes an `Eraser`.
 * @throws Error with the addon's message.
 */
export function inspectDisk(path: string): ReturnType<Eraser['content']> {
  const script = `try {
    const { Eraser } = require(process.argv[1])
    console.log(JSON.stringify({ content: new Eraser(process.argv[2]).content() }))
  } catch ({ message }) { console.log(JSON.stringify({ message })) }`
  const output = execFileSync(process.execPath, ['-e', script, addonPath, path], {
    encoding: 'utf8',
  })
  const { content, message } = JSON.parse(output)
  if (!content) throw new Error(message)
  return content
}

function load(): Addon {
  const missing = [addonPath, dataProgram].find(path => !existsSync(path))
  if (missing) {
    throw new ShoalError('unsupported', 'the native part of Shoal is not built', {
      why: `there is no ${missing}`,
      next: 'in a checkout: npm run build',
    })
  }
  try {
    return createRequire(import.meta.url)(addonPath) as Addon
  } catch (thrown) {
    throw new ShoalError('unsupported', 'the native part of Shoal cannot be loaded', {
      why: thrown instanceof Error ? thrown.message.split('\n')[0]! : String(thrown),
      next: 'build it for this machine: npm run build',
    })
  }
}

/**
 * Rejects an addon of another version: the interface between the two languages is not versioned.
 */
function checkVersion(addon: Addon): Addon {
  const wanted = programVersion()
  const found = addon.version()
  if (wanted === found) return addon
  throw new ShoalError('unsupported', `the native part is version ${found}, this is ${wanted}`, {
    next: 'rebuild it: npm run build',
  })
}

/**
 * Removes a device that no daemon serves any more, and returns its path.
 *
 * @throws ShoalError `io` if the device does not exist or cannot be removed.
 */
export function forceDetach(deviceDir: string, volume: string): string {
  try {
    return native().forceDetach(deviceDir, volume)
  } catch (thrown) {
    if (thrown instanceof ShoalError) throw thrown
    throw new ShoalError('io', thrown instanceof Error ? thrown.message : String(thrown), {
      why: 'no daemon is running, so Shoal tried to remove the device directly',
      next: `run this as root, with --server or --dir of the peer that owns the device; or start its daemon: ${startDaemonCommand()}`,
    })
  }
}

/** A failure of the stream or the export of a `Transfer` in this process. */
export class TransferError extends ShoalError {}

const transferHints: Partial<Record<ErrorCode, string>> = {
  bad_request: 'check the file or the command that produced the stream, and receive it again',
  no_space: 'free space or add disks, which shoal df helps to plan, and run the command again',
  denied: 'run this as root, or as a member of the group that api.group names',
}

/**
 * Returns the result of a method of `Transfer`.
 *
 * @throws TransferError `bad_request` for an invalid stream; `no_space`, `denied`, `unavailable` or
 *   `io` if the stream or the export cannot be accessed.
 */
export function unwrap<T extends object>(result: T | Failure): T {
  if (!('code' in result)) return result
  const next = transferHints[result.code] ?? 'correct the cause, and run the command again'
  const isRepeatAdvised = result.code !== 'bad_request' && result.code !== 'denied'
  const data = isRepeatAdvised ? repeatAdvised : null
  throw new TransferError(result.code, result.message, { next, data })
}
