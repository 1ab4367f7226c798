// The files of a checkout at the start of a test run. It hashes their content, and notices when one of
// them is written during the run.
import { execFileSync, spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { lstatSync, readdirSync, readFileSync, readlinkSync, type Stats } from 'node:fs'
import { dirname, join } from 'node:path'

/** The folders into which builds and the journal write. Their times say nothing about the sources. */
const busyFolders = ['.', 'native', 'test', 'docs/internals']
const outputName =
  /^(\.cache|dist|target|shoal\.node|shoal-data|long-results\.jsonl|long-tests\.md)/

/** Returns a short digest of `parts`, in hexadecimal. */
export function digestOf(parts: readonly string[]): string {
  return createHash('sha256').update(parts.join('\0')).digest('hex').slice(0, 32)
}

/** Returns the folders that contain one of `paths`, at any depth, including `.`. */
function foldersAbove(paths: readonly string[]): Set<string> {
  const folders = new Set(paths.map(path => dirname(path)))
  for (const folder of folders) folders.add(dirname(folder))
  return folders
}

/** All paths are relative to `root`. */
export class Tree {
  readonly root: string
  /** The files that git does not ignore, tracked or not, in sorted order. */
  readonly files: readonly string[]
  readonly #stats = new Map<string, Stats>()
  readonly #folderStamps = new Map<string, string>()
  readonly #contents = new Map<string, string[]>()
  readonly #hashes = new Map<string, string>()
  readonly #ignored = new Map<string, boolean>()

  /** Returns undefined if git cannot list the files of `root`. */
  static read(root: string): Tree | undefined {
    const args = ['ls-files', '-z', '--cached', '--others', '--exclude-standard']
    let names: Buffer
    try {
      names = execFileSync('git', args, { cwd: root, stdio: 'pipe', maxBuffer: 2 ** 26 })
    } catch {
      return undefined
    }
    const tree = new Tree(root, names.toString().split('\0').slice(0, -1))
    // The list is empty inside a folder that an enclosing repository ignores.
    return tree.files.length > 0 ? tree : undefined
  }

  private constructor(root: string, names: string[]) {
    this.root = root
    for (const path of new Set(names.sort())) {
      const stats = this.#stat(path)
      // The index still lists a file that was deleted.
      if (!stats) continue
      this.#stats.set(path, stats)
      for (const folder of foldersAbove([path])) {
        if (!this.#contents.has(folder)) this.#contents.set(folder, [])
        this.#contents.get(folder)!.push(path)
      }
    }
    this.files = [...this.#stats.keys()]
    for (const folder of this.#contents.keys())
      this.#folderStamps.set(folder, this.#folderStamp(folder))
  }

  /** Whether `path` is one of `files`. */
  has(path: string): boolean {
    return this.#stats.has(path)
  }

  /** Lists the files at or below `path`. */
  below(path: string): readonly string[] {
    return this.has(path) ? [path] : (this.#contents.get(path) ?? [])
  }

  /** Returns the content of a file, or an empty text if it is not a regular file any more. */
  text(path: string): string {
    return this.#stat(path)?.isFile() ? readFileSync(join(this.root, path), 'utf8') : ''
  }

  /** Digests the names, contents and executable bits of `paths`. It is equal on every machine. */
  digest(paths: readonly string[]): string {
    return digestOf(paths.map(path => this.#hashes.get(path) ?? this.#hash(path)))
  }

  /**
   * Returns a file of `paths` that was written since the tree was read, or one of their folders that has
   * gained or lost a file. It also detects a change that was undone, because no program can set a ctime.
   */
  findChanged(paths: readonly string[]): string | undefined {
    const folders = foldersAbove(paths)
    return (
      paths.find(path => stamp(this.#stat(path)) !== stamp(this.#stats.get(path))) ??
      [...folders].find(folder => this.#folderStamp(folder) !== this.#folderStamps.get(folder))
    )
  }

  #hash(path: string): string {
    const stats = this.#stat(path)
    const hash = createHash('sha256').update(`${path}\0${(stats?.mode ?? 0) & 0o170100}\0`)
    if (stats?.isFile()) hash.update(readFileSync(join(this.root, path)))
    if (stats?.isSymbolicLink()) hash.update(readlinkSync(join(this.root, path)))
    this.#hashes.set(path, hash.digest('base64'))
    return this.#hashes.get(path)!
  }

  #folderStamp(folder: string): string {
    const stats = this.#stat(folder)
    if (!stats || !busyFolders.includes(folder)) return stamp(stats)
    const names = readdirSync(join(this.root, folder)).filter(name => !outputName.test(name))
    return names.filter(name => !this.#isIgnored(join(folder, name))).join('/')
  }

  #isIgnored(path: string): boolean {
    if (this.below(path).length > 0) return false
    if (!this.#ignored.has(path)) {
      const { status } = spawnSync('git', ['check-ignore', '--', path], { cwd: this.root })
      this.#ignored.set(path, status === 0)
    }
    return this.#ignored.get(path)!
  }

  #stat(path: string): Stats | undefined {
    return lstatSync(join(this.root, path), { throwIfNoEntry: false })
  }
}

function stamp(stats: Stats | undefined): string {
  return `${stats?.ino} ${stats?.ctimeMs} ${stats?.size}`
}
