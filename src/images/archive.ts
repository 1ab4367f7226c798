// Finds the one disk in a tar, OVA or zip archive, and the members that hold it. The OVF of an appliance says
// which files are disks (DMTF DSP0243, sections 7.1 and 9.1). Without one, the names of the members decide.
// `Staging` extracts the members.

import { basename, dirname, join, normalize } from 'node:path'
import type { Readable } from 'node:stream'
import { ShoalError } from '../common/errors.ts'
import { readStreamBytes, readTextStream } from '../common/os/bounded-input.ts'
import { type Exit, start } from './programs.ts'

/** One file in an archive. */
export interface ArchivedFile {
  name: string
  /** The members that hold the file, in its order. OVF can cut a file into numbered chunks. */
  members: string[]
  /** The length in bytes that the OVF states, if any. */
  size?: number | undefined
}

/**
 * The commands that list the members of an archive, and that write one to standard output.
 * `member` has one character for each byte of the name, and is the last argument.
 */
interface Archiver {
  list(path: string): string[]
  extract(path: string, member: string): string[]
}

const archivers: Record<string, Archiver> = {
  'tar or OVA': {
    list: path => ['tar', '--quoting-style=literal', '-tf', path],
    extract: (path, member) => ['tar', '--no-unquote', '-xOf', path, '--', member],
  },
  zip: {
    list: path => ['unzip', '-Z1', path],
    // unzip reads a name as a pattern, and one with a leading dash as an option.
    // The empty password keeps it from prompting.
    extract: (path, member) => [
      'unzip',
      '-P',
      '',
      '-p',
      path,
      member.replace(/[[\]*?\\]|^-/g, '\\$&'),
    ],
  },
}

/** The exit statuses of unzip(1) that do not mean damage. No other unpacker uses them. */
const unzipRefusals: Record<number, string> = {
  81: 'unzip does not support its method of compression or encryption',
  82: 'it needs a password',
}

const diskName = /\.(raw|img|qcow2?|qed|vmdk|vhdx?|vdi|hds)(\.(gz|xz|zst|bz2))?$/i
const isoName = /\.iso(\.(gz|xz|zst|bz2))?$/i
/** The files that accompany a download, and cannot be a disk. */
const noteName = /(^|\/)(readme|license|\w+sums)[^/]*$|\.(txt|md|pdf|asc|sig|md5|sha\d+)$/i
/** The metadata that macOS adds. `._NAME` accompanies the file `NAME`. */
const macMetadataName = /(^|\/)(\._[^/]*|\.DS_Store)$/
const chunkSuffix = /\.\d{9}$/
const extentSuffix = /-(s\d+|f\d+|flat)(?=\.vmdk$)/i
const extentLine = /^\s*(?:RW|RDONLY|NOACCESS)\s+\d+\s+\w+\s+"([^"/]+)"/gm
const namesShownMax = 20

/** The list of members of one archive. */
export class Archive {
  readonly #path: string
  readonly #title: string
  readonly #archiver: Archiver
  #files: ArchivedFile[] = []
  /** The bytes of each member's name, as Latin-1. They need not be valid UTF-8. */
  readonly #rawNames = new Map<string, string>()

  /**
   * Lists the archive at the absolute `path`, or returns null if `container` is no kind of archive.
   * Messages call it `title`.
   * @throws ShoalError `bad_request` if it is damaged.
   */
  static async open(path: string, container: string, title: string): Promise<Archive | null> {
    const archiver = archivers[container]
    if (!archiver) return null
    const archive = new Archive(path, title, archiver)
    const listing = await archive.#outputOf(archiver.list(path), output =>
      readStreamBytes(output, `the list of files in ${title}`, 'document'),
    )
    const members: string[] = []
    for (const raw of listing.toString('latin1').split('\n')) {
      if (raw === '' || raw.endsWith('/')) continue
      const name = Buffer.from(raw, 'latin1').toString('utf8')
      members.push(name)
      archive.#rawNames.set(name, raw)
    }
    const byFile = Map.groupBy(members.toSorted(), name => name.replace(chunkSuffix, ''))
    archive.#files = [...byFile].map(([name, members]) => ({ name, members }))
    return archive
  }

  private constructor(path: string, title: string, archiver: Archiver) {
    this.#path = path
    this.#title = title
    this.#archiver = archiver
  }

  get files(): readonly ArchivedFile[] {
    return this.#files
  }

  /** Returns the commands that write `file` to standard output, one after the other. */
  commandsFor({ name, members }: ArchivedFile): string[][] {
    const isWhole = members.length === 1 && members[0] === name
    const expected = (at: number): string => `${name}.${String(at).padStart(9, '0')}`
    if (!isWhole && members.some((member, at) => member !== expected(at))) {
      const why = `it holds ${JSON.stringify(name)} twice, or lacks one of its chunks`
      throw damagedError(this.#title, why)
    }
    return members.map(member =>
      withRawLastArgument(this.#archiver.extract(this.#path, this.#rawNames.get(member)!)),
    )
  }

  /** Returns the only disk. @throws ShoalError `bad_request` if there is none, or several. */
  async findDisk(): Promise<ArchivedFile> {
    const disks = (await this.#disksInOvf()) ?? this.#disksByName()
    if (disks.length === 1) return disks[0]!
    const names = (disks.length > 0 ? disks : this.#files).map(one => one.name)
    throw new ShoalError('bad_request', `${this.#title} does not hold exactly one disk`, {
      why: `it holds ${JSON.stringify(names.slice(0, namesShownMax))}`,
      next:
        disks.length > 0
          ? 'unpack it, and import each disk into a volume of its own'
          : 'if one of those files is a disk image, unpack the archive and import that file',
    })
  }

  /** Returns the files beside `disk` that `start`, the start of that file, names as extents of a VMDK. */
  extentsOf(disk: ArchivedFile, start: string): ArchivedFile[] {
    if (!start.startsWith('# Disk DescriptorFile')) return []
    const names = new Set([...start.matchAll(extentLine)].map(([, name]) => name!))
    names.delete(basename(disk.name))
    return [...names].map(name => this.#fileBeside(disk, name))
  }

  /** Returns null if the archive has no OVF with a section on disks. */
  async #disksInOvf(): Promise<ArchivedFile[] | null> {
    const descriptors = this.#files.filter(one => /\.ovf$/i.test(one.name))
    let disks: ArchivedFile[] | null = null
    for (const ovf of descriptors) {
      const text = await this.#outputOf(this.commandsFor(ovf)[0]!, output =>
        readTextStream(output, `${ovf.name} in ${this.#title}`, 'document'),
      )
      const listed = await parseOvf(text)
      if (listed === null) continue
      disks ??= []
      for (const { href, size } of listed) disks.push({ ...this.#fileBeside(ovf, href), size })
    }
    return disks
  }

  #disksByName(): ArchivedFile[] {
    const files = this.#files.filter(({ name }) => !macMetadataName.test(name))
    if (files.length === 1) return files
    const names = new Set(files.map(one => one.name))
    const isExtent = (name: string): boolean =>
      extentSuffix.test(name) && names.has(name.replace(extentSuffix, ''))
    const disks = files.filter(({ name }) => diskName.test(name) && !isExtent(name))
    if (disks.length > 0) return disks
    // Beside a file of an unknown kind, an ISO is more likely a CD of tools than the disk.
    const others = files.filter(({ name }) => !noteName.test(name))
    return others.every(({ name }) => isoName.test(name)) ? others : []
  }

  #fileBeside(referrer: ArchivedFile, name: string): ArchivedFile {
    const spellings = [name, percentDecoded(name)].map(one => join(dirname(referrer.name), one))
    const found = this.#files.find(one => spellings.includes(normalize(one.name)))
    if (found) return found
    const why = `it lacks the file ${JSON.stringify(name)}, to which ${JSON.stringify(referrer.name)} refers`
    throw damagedError(this.#title, why)
  }

  async #outputOf<T>(command: string[], read: (output: Readable) => Promise<T>): Promise<T> {
    const program = start(command)
    const output = await read(program.output)
    const exit = await program.exit
    if (exit.status !== 0) throw unpackError(this.#title, exit)
    return output
  }
}

/**
 * Returns a command that passes each character of its last argument as one byte. Node encodes every
 * argument as UTF-8, so a shell has to produce the other bytes.
 */
function withRawLastArgument(command: string[]): string[] {
  const escaped = command
    .at(-1)!
    .replace(/[^ -~]|\\/g, byte => `\\0${byte.charCodeAt(0).toString(8).padStart(3, '0')}`)
  return [
    'sh',
    '-c',
    'last=$(printf %b "$1"); shift; exec "$@" "$last"',
    'sh',
    escaped,
    ...command.slice(0, -1),
  ]
}

/** Returns the error for a program that has failed to unpack the file `title`. */
export function unpackError(title: string, exit: Exit): ShoalError {
  const why = unzipRefusals[exit.status ?? 0]
  if (why === undefined) return damagedError(title, exit.errors)
  return new ShoalError('bad_request', `${title} cannot be unpacked`, {
    why,
    next: 'unpack it yourself, for example with 7z, and import the image inside',
  })
}

/** Returns the error for a packed file that is not intact. */
export function damagedError(title: string, why: string): ShoalError {
  return new ShoalError('bad_request', `${title} is truncated or damaged`, {
    why,
    next: 'copy or download it again',
  })
}

/** Returns the files of the disks in an OVF, or null if it is no XML or has no disks. */
async function parseOvf(text: string): Promise<{ href: string; size?: number }[] | null> {
  // Imported lazily, so that other imports do not load the XML parser.
  const { DOMParser } = await import('@xmldom/xmldom')
  let document: ReturnType<InstanceType<typeof DOMParser>['parseFromString']>
  try {
    document = new DOMParser({ onError: () => undefined }).parseFromString(text, 'text/xml')
  } catch {
    return null
  }
  // The versions of OVF have different namespaces, and its writers use different prefixes.
  const elements = (name: string): Record<string, string | undefined>[] =>
    [...document.getElementsByTagNameNS('*', name)].map(element =>
      Object.fromEntries([...element.attributes].map(one => [one.localName, one.value])),
    )
  const disks = elements('Disk')
  if (disks.length === 0) return null
  // A disk without a file is blank.
  const ids = new Set(disks.flatMap(disk => disk.fileRef ?? []))
  return elements('File')
    .filter(({ id }) => id !== undefined && ids.has(id))
    .map(({ href = '', size }) => (Number(size) > 0 ? { href, size: Number(size) } : { href }))
}

function percentDecoded(text: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}
