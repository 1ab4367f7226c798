// Turns a URL or a packed file into a local image, because QEMU needs random access
// (docs/internals/imports.md). It owns a directory for those files. The same command finds that directory
// again, and continues its download.

import { hash } from 'node:crypto'
import {
  type FileHandle,
  lstat,
  mkdir,
  open,
  readFile,
  realpath,
  rm,
  stat,
  statfs,
  truncate,
} from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { sleep } from '../common/clock.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { exists } from '../common/os/exists.ts'
import { proxyFor } from '../common/os/proxy.ts'
import { formatSize } from '../common/units.ts'
import { native } from '../native.ts'
import { Archive, type ArchivedFile, damagedError, unpackError } from './archive.ts'
import { containerOfFile } from './image.ts'
import { isAddress, readAt, redact, sectorBytes } from './layers.ts'
import { type Exit, type Program, run, start } from './programs.ts'
import type { ProgressSink } from './progress.ts'
import { refuseUnprotected } from './protected-storage.ts'

const pollMs = 250
/** A peer whose root file system is full stops voting, so an import leaves this much free. */
const reserveBytes = 256 * 2 ** 20
/** The flags with which each program decompresses. By default, zstd refuses a window above 128 MiB. */
const decompressFlags: Record<string, string[]> = {
  gzip: ['-dc'],
  xz: ['-dc'],
  zstd: ['-dc', '--long=31'],
  bzip2: ['-dc'],
}
/**
 * The most layers of packing that are removed, which is enough for a compressed image in a
 * compressed archive.
 */
const packingsMax = 3
/** The start of a file that is searched for the extents of a VMDK. A disk of 62 TiB has 31,744. */
const descriptorBytes = 2 ** 21
/** The exit status of curl if a server ignores the range with which a download continues. */
const noRangesStatus = 33
/** The exit status of curl if it has received only a part of the file. */
const partialFileStatus = 18
/** The exit statuses of curl if a connection has stalled, or was not closed properly. */
const abruptEndStatuses = [28, 56]
/** The pauses between the attempts of a download whose server is unavailable. */
const pausesMs = [500, 1000, 2000, 4000, 8000, 16_000]
const packedName = /\.(t?gz|t?xz|t?zst|t?bz2?|zip|tar|ova)$/i

/** Returns whether `source` must be downloaded. */
export function isUrl(source: string): boolean {
  return /^https?:\/\//.test(source)
}

/** @throws ShoalError `usage` unless `source` is an http or https URL. */
export function checkUrl(source: string): void {
  if (isUrl(source) && !/[\s\p{Cc}]/u.test(source) && URL.canParse(source)) return
  throw new ShoalError('usage', 'the URL of the image is not valid', {
    next: 'use an http or https URL, and percent-encode spaces and other special characters',
  })
}

/**
 * Checks a temporary file that has `size` bytes, and is known to grow by `bytesDue` more.
 * @throws ShoalError `no_space` if its file system is nearly full; `too_large` beyond `bytesMax`.
 */
export async function refuseOverfull(
  path: string,
  size: number,
  bytesMax: number | null = null,
  bytesDue = 0,
): Promise<void> {
  if (size + bytesDue > (bytesMax ?? Infinity)) {
    throw new ShoalError('too_large', `the image is larger than ${formatSize(bytesMax!)}`, {
      why: 'that is the limit on the size of all volumes of the project',
    })
  }
  const { bavail, bsize } = await statfs(dirname(path))
  if (bavail * bsize >= reserveBytes + bytesDue) return
  throw new ShoalError(
    'no_space',
    `the file system of ${dirname(path)} has no room for the image`,
    {
      why: bytesDue > 0 ? `the download has ${formatSize(size + bytesDue)}` : 'it is nearly full',
      next: 'name a directory with room for the image in TMPDIR, and run the command again',
    },
  )
}

/** The expected digest of a file, and the program that computes it. */
export interface Checksum {
  program: string
  hex: string
}

/** Parses `[sha256:|sha512:]HEX`. @throws ShoalError `usage`. */
export function parseChecksum(text: string): Checksum {
  const hex = /^(?:sha256:)?([0-9a-f]{64})$|^(?:sha512:)?([0-9a-f]{128})$/i.exec(text)
  if (hex)
    return { program: hex[1] ? 'sha256sum' : 'sha512sum', hex: (hex[1] ?? hex[2]!).toLowerCase() }
  throw new ShoalError('usage', `invalid checksum "${text}"`, {
    next: 'give the SHA-256 or SHA-512 of the file, as hex digits',
  })
}

/** How an import treats its local files. */
export interface StagingOptions {
  progress?: ProgressSink | null
  /** The largest file that a download or an unpacking may produce. */
  bytesMax?: number | null
  /** Whether the files may be stored only in memory, or on an encrypted device. */
  isConfidential?: boolean
}

/** The local files of one import. */
export class Staging {
  /** Describes each part of the source that is left out. */
  readonly omissions: string[] = []
  /** The paths of the extents that came out of the same archive as the image. */
  readonly extents: string[] = []
  readonly #source: string
  readonly #dir: string
  readonly #options: StagingOptions
  /** The locked directory, once it exists. */
  #lock: FileHandle | undefined
  #keepsDownload = false
  /** The name that messages give to each temporary file, by its path. */
  readonly #titles = new Map<string, string>()
  /** The head of the last HTTP response, or an empty string if the last request got none. */
  #response = ''

  constructor(volume: string, source: string, options: StagingOptions) {
    const key = hash('sha256', `${volume} ${redact(source)}`).slice(0, 16)
    const name = `shoal-import-${process.getuid?.()}-${key}`
    this.#source = source
    this.#dir = resolve(process.env.TMPDIR || '/var/tmp', name)
    this.#options = options
  }

  /**
   * Returns the path or the address of the image. `checksum` applies to the file before it is unpacked.
   * With `isRaw`, a file is unpacked only if it cannot be the disk itself.
   * @throws ShoalError `bad_request` for a file that is damaged or holds several disks; `io` if the
   *   download fails; `no_space`; `busy` if the same import is running; `refused` if confidential
   *   files have no place.
   */
  async prepare(checksum: Checksum | undefined, isRaw: boolean): Promise<string> {
    if (isAddress(this.#source)) {
      if (checksum) throw new ShoalError('usage', '--checksum is only for a file or a URL')
      return this.#source
    }
    await refusePipe(this.#source)
    let path = isUrl(this.#source) ? await this.#download() : this.#source
    if (checksum) await this.#verify(resolve(path), checksum)
    for (let level = 1; level <= packingsMax; level++) {
      if (isRaw && (await mayBeRawDisk(path))) break
      const unpacked = await this.#unpack(resolve(path), level)
      if (unpacked === null) break
      if (level > 1) await rm(path)
      path = unpacked
      this.#titles.set(path, `the image in ${redact(this.#source)}`)
    }
    return path
  }

  /** Rewrites an error so that it names the source instead of a temporary file. */
  explain(error: ShoalError): ShoalError {
    return withTitles(error, this.#titles)
  }

  /** Keeps the download for the next attempt, after a failure that the file has not caused. */
  keepDownload(): void {
    this.#keepsDownload = true
  }

  /** Deletes the files, except for a download that is to be kept. */
  async close(): Promise<void> {
    if (this.#lock === undefined) return
    const isKept = this.#keepsDownload && (await exists(join(this.#dir, 'download')))
    const unwanted = isKept ? join(this.#dir, 'unpacked') : this.#dir
    await rm(unwanted, { recursive: true, force: true })
    await this.#lock.close()
  }

  /** Creates and locks the directory. Its name is predictable, so another user may have taken it. */
  async #open(): Promise<void> {
    if (this.#lock !== undefined) return
    await mkdir(this.#dir, { recursive: true, mode: 0o700 })
    const found = await lstat(this.#dir)
    if (!found.isDirectory() || found.uid !== process.getuid?.() || (found.mode & 0o077) !== 0) {
      throw new ShoalError('denied', `${this.#dir} is not a private directory`, {
        next: 'delete it, or name another place for temporary files in TMPDIR',
      })
    }
    const lock = await open(this.#dir, 'r')
    if (!native().lockFile(lock.fd)) {
      await lock.close()
      throw new ShoalError('busy', 'another command is importing this volume', {
        next: 'wait until it has ended, or interrupt it',
      })
    }
    this.#lock = lock
    await rm(join(this.#dir, 'unpacked'), { recursive: true, force: true })
    if (this.#options.isConfidential) await refuseUnprotected(dirname(this.#dir))
  }

  /**
   * Downloads the source. A transfer that breaks is continued for as long as each attempt gets further. A
   * server that is unavailable gets some time to return.
   */
  async #download(): Promise<string> {
    checkUrl(this.#source)
    await this.#open()
    // The file keeps its name, which is a hint at its format.
    const name = `file-${basename(new URL(this.#source).pathname).slice(-200)}`
    const path = join(this.#dir, 'download', name)
    this.#titles.set(path, redact(this.#source))
    let furthest = await sizeOf(path)
    let pauses = [...pausesMs]
    for (;;) {
      try {
        return await this.#fetch(path)
      } catch (thrown) {
        if (toShoalError(thrown).code !== 'io') throw thrown
        const size = await sizeOf(path)
        if (size > furthest) {
          furthest = size
          pauses = [...pausesMs]
        } else if (pauses.length > 0 && this.#isUnavailable(furthest)) await sleep(pauses.shift()!)
        else throw thrown
      }
    }
  }

  /** Returns whether the last failure may pass. A server that has never answered is more likely a typo. */
  #isUnavailable(bytesReceived: number): boolean {
    if (/^HTTP\S+ (408|429|50[0234])/.test(this.#response)) return true
    return bytesReceived > 0 && !/^HTTP\S+ [24]/.test(this.#response)
  }

  /** Fetches the file `path`, or the rest of it if the server still has the same version. */
  async #fetch(path: string): Promise<string> {
    const dir = dirname(path)
    const first = join(dir, 'first-headers')
    const latest = join(dir, 'latest-headers')
    const version = await versionIn(first)
    const size = await sizeOf(path)
    if (version !== null && size > 0) {
      // A server answers a range beyond the end without the version, so one byte is fetched again.
      await truncate(path, size - 1)
      const exit = await this.#curl(path, latest, '--continue-at', '-')
      const isSame = (await versionIn(latest)) === version
      if (exit.status === 0 && isSame) return path
      const hasShrunk = /^HTTP\S+ 416/.test(this.#response)
      // Even a transfer that has broken may have appended bytes of another version.
      const hasChanged = !isSame && /^HTTP\S+ 2/.test(this.#response)
      const mustRestart = hasChanged || exit.status === noRangesStatus || hasShrunk
      if (!mustRestart) throw this.#downloadError(exit)
    }
    await rm(dir, { recursive: true, force: true })
    await mkdir(dir)
    const exit = await this.#curl(path, first)
    if (exit.status === 0) return path
    throw this.#downloadError(exit)
  }

  async #curl(path: string, headers: string, ...flags: string[]): Promise<Exit> {
    await rm(headers, { force: true })
    const protocols = this.#source.startsWith('https:') ? '=https' : '=http,https'
    const command = [
      ...['curl', '--disable', '--silent', '--show-error', '--fail', '--globoff', '--location'],
      ...['--proto', protocols, '--speed-limit', '1', '--speed-time', '120'],
      // curl would drop whatever follows the announced length, so it reads until the server closes.
      ...['--ignore-content-length', '--header', 'Connection: close'],
      ...['--dump-header', headers, '--output', path, ...flags, '--config', '-'],
    ]
    const curl = start(command, 'pipe')
    // Every user can read the arguments of a process, and the URL may hold a password or a signature.
    const option = (name: string, value: string) =>
      `${name} = "${value.replace(/["\\]/g, '\\$&')}"\n`
    // curl itself ignores HTTP_PROXY in capitals.
    const proxy = proxyFor(this.#source)
    const line = option('url', this.#source) + (proxy ? option('proxy', proxy) : '')
    // If curl has exited before it reads this, its exit status reports the cause.
    curl.child.stdin!.on('error', () => undefined).end(line)
    const exit = await this.#watch('download', curl, path, () => lengthIn(headers))
    this.#response = await lastResponseIn(headers)
    return this.#checkLength(exit, await sizeOf(path), await lengthIn(headers))
  }

  /**
   * Returns how a transfer has ended, given the file's `size` and the `length` that the server announced.
   * @throws ShoalError `bad_request` if the server has sent more, so that the true length is unknown.
   */
  #checkLength(exit: Exit, size: number, length: number | null): Exit {
    const hasEnded = exit.status === 0 || abruptEndStatuses.includes(exit.status!)
    if (length === null || !hasEnded || !/^HTTP\S+ 2/.test(this.#response)) return exit
    if (size > length) {
      throw new ShoalError('bad_request', `the server of ${redact(this.#source)} is faulty`, {
        why: `it announced ${length} bytes, but sent ${size}`,
        next: 'get the file in another way, compare its checksum, and import that copy',
      })
    }
    if (size === length) return { ...exit, status: 0 }
    if (exit.status !== 0) return exit
    return {
      ...exit,
      status: partialFileStatus,
      errors: `the server sent ${size} of ${length} bytes`,
    }
  }

  #downloadError({ errors }: Exit): ShoalError {
    return new ShoalError('io', `the download of ${redact(this.#source)} failed`, {
      why: redact(errors),
      next: 'check the URL, and run the command again',
    })
  }

  async #verify(path: string, { program, hex }: Checksum): Promise<void> {
    const { status, output, errors } = await run(program, '--zero', path)
    if (status === 0 && output.startsWith(hex)) return
    throw new ShoalError('bad_request', `${redact(this.#source)} does not have this checksum`, {
      why: status === 0 ? `${program} computes ${output.slice(0, hex.length)}` : errors,
      next: 'check that the checksum is that of this file and version, before any unpacking',
    })
  }

  /** Removes one level of packing, and returns the new file. Returns null if `path` is not packed. */
  async #unpack(path: string, level: number): Promise<string | null> {
    const container = (await containerOfFile(path)) ?? ''
    const dir = join(this.#dir, 'unpacked', `${level}`)
    const archive = await Archive.open(path, container, redact(this.#source))
    if (archive) return this.#extractDisk(archive, dir)
    const flags = decompressFlags[container]
    if (!flags) return null
    const name = basename(path).replace(/\.t(?=(gz|xz|zst|bz2?)$)/i, '.tar.')
    const unpacked = join(dir, name.replace(/(?<=.)\.\w+$/, ''))
    // The programs refuse a symbolic link.
    const file = (await lstat(path)).isSymbolicLink() ? await realpath(path) : path
    await this.#append([container, ...flags, file], unpacked)
    return unpacked
  }

  /** Extracts the only disk of `archive` into `dir`, with its extents, and returns its path. */
  async #extractDisk(archive: Archive, dir: string): Promise<string> {
    const disk = await archive.findDisk()
    const path = await this.#extract(archive, disk, dir)
    const start = await readAt(path, 0, descriptorBytes)
    const extents = archive.extentsOf(disk, start.toString('utf8'))
    for (const extent of extents) this.extents.push(await this.#extract(archive, extent, dir))
    const imported = [disk, ...extents].map(one => one.name)
    for (const { name } of archive.files.filter(one => !imported.includes(one.name)))
      this.omissions.push(`the file ${JSON.stringify(name)} in the archive`)
    return path
  }

  async #extract(archive: Archive, file: ArchivedFile, dir: string): Promise<string> {
    const path = join(dir, basename(file.name))
    for (const command of archive.commandsFor(file)) await this.#append(command, path)
    // Nothing else shows that the last chunk is missing.
    const isChunked = file.members[0] !== file.name
    const size = await sizeOf(path)
    if (!isChunked || size >= (file.size ?? 0)) return path
    const why = `${JSON.stringify(file.name)} has ${size} of its ${file.size} bytes`
    throw damagedError(redact(this.#source), why)
  }

  /** Appends the output of `command` to the file `path`, with holes in place of zeros. */
  async #append(command: string[], path: string): Promise<void> {
    await this.#open()
    await mkdir(dirname(path), { recursive: true })
    const place = [`of=${path}`, 'oflag=seek_bytes', `seek=${await sizeOf(path)}`]
    const reader = start(command)
    const writer = start(
      ['dd', ...place, 'bs=64K', 'iflag=fullblock', 'conv=sparse', 'status=none'],
      reader.output,
    )
    reader.output.destroy()
    const written = await this.#watch('unpacking', writer, path, async () => null)
    if (written.status !== 0)
      throw new ShoalError('io', `cannot write ${path}`, { why: written.errors })
    const read = await reader.exit
    if (read.status !== 0) throw unpackError(redact(this.#source), read)
  }

  /** Shows how `path` grows until `program` ends. @throws ShoalError `no_space`. */
  async #watch(label: string, program: Program, path: string, total: () => Promise<number | null>) {
    const bar = this.#options.progress?.(label)
    program.output.resume()
    while (true) {
      const timer = new AbortController()
      const exit = await Promise.race([program.exit, sleep(pollMs, timer.signal)])
      timer.abort()
      const length = await total()
      const size = await sizeOf(path)
      if (exit?.status === 0) bar?.update(size, size)
      else {
        const bytesDue = Math.max(0, (length ?? 0) - size)
        await refuseOverfull(path, size, this.#options.bytesMax, bytesDue).catch(thrown => {
          program.child.kill()
          throw thrown
        })
      }
      if (exit) return exit
      bar?.update(size, length)
    }
  }
}

/** Returns a copy of `error` in which each path in `titles` is replaced by its title. */
export function withTitles(error: ShoalError, titles: Iterable<[string, string]>): ShoalError {
  const rewrite = (text: string) =>
    [...titles].reduce((result, [path, title]) => result.split(path).join(title), text)
  const { code, message, why, next, data } = error
  return new ShoalError(code, rewrite(message), {
    why: why && rewrite(why),
    next: next && rewrite(next),
    data,
  })
}

/**
 * Returns whether a file could be a raw disk that only looks packed. A guest can write any signature to its
 * disk, but can choose neither the name of the file nor a length that ends within a sector.
 */
async function mayBeRawDisk(path: string): Promise<boolean> {
  return !packedName.test(path) && (await sizeOf(path)) % sectorBytes === 0
}

/** Refuses a named pipe, such as that of `<(COMMAND)`, which can be read only once. */
async function refusePipe(source: string): Promise<void> {
  if (!(await stat(source).catch(() => null))?.isFIFO()) return
  throw new ShoalError('usage', `${source} is a pipe`, {
    next: 'pass a raw image on standard input: COMMAND | shoal volume import NAME - --size SIZE',
  })
}

async function sizeOf(path: string): Promise<number> {
  return (await stat(path).catch(() => null))?.size ?? 0
}

/** Returns the last response in a file of HTTP headers. The earlier ones are redirections. */
async function lastResponseIn(path: string): Promise<string> {
  return (await readFile(path, 'latin1').catch(() => '')).split(/^(?=HTTP\/)/m).at(-1)!
}

async function headerIn(path: string, name: string): Promise<string | null> {
  return new RegExp(`^${name}: *(.+)`, 'im').exec(await lastResponseIn(path))?.[1] ?? null
}

/** Returns the length of the whole file, also from the response to a range. */
async function lengthIn(path: string): Promise<number | null> {
  const range = await headerIn(path, 'content-range')
  if (range === null)
    return Number.parseInt(`${await headerIn(path, 'content-length')}`, 10) || null
  // If the server does not know the length, the file reaches at least to the end of the range.
  const [, last, length] = /(\d*)\/(\d*)/.exec(range) ?? []
  return Number(length) || (last ? Number(last) + 1 : null)
}

/** Returns what identifies the version of the file, or null if the server does not say. */
async function versionIn(path: string): Promise<string | null> {
  const validator = (await headerIn(path, 'etag')) ?? (await headerIn(path, 'last-modified'))
  return validator && `${validator} ${await lengthIn(path)}`
}
