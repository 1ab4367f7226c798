// Hides from a test the files of the repository that are not its inputs. The test and all programs that it
// starts run in a mount namespace, in which a placeholder covers each such file or folder. Their content
// can therefore not affect the result, which is what makes it safe to reuse the result.
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { foldersAbove, type Tree } from './tree.ts'

/** Explains a failure that a hidden file may have caused. */
export const hiddenFilesHint =
  'Files that are not inputs of this test were hidden from it. If it needs one, write its path as a ' +
  'literal (CONTRIBUTING.md, "Cached results").'

/** Lists the fewest files and folders that cover all files of `tree` but `inputs`. */
export function pathsToHide(tree: Tree, inputs: readonly string[]): string[] {
  const visible = new Set(inputs)
  const needed = foldersAbove(inputs).add('.')
  const outermost = (path: string): string =>
    needed.has(dirname(path)) ? path : outermost(dirname(path))
  const others = tree.files.filter(path => !visible.has(path) && tree.isRegular(path))
  const hidden = [...new Set(others.map(outermost))]
  // The bundles and the console are built from all of src.
  return hidden.some(path => /^src\b/.test(path)) ? [...hidden, 'dist'] : hidden
}

/** The placeholders of one test. */
export class Sandbox {
  /** The command that runs its arguments in the sandbox. */
  readonly prefix: readonly string[]
  readonly #dir = mkdtempSync('/dev/shm/shoal-hidden-')
  readonly #file = join(this.#dir, 'file')
  readonly #folder = join(this.#dir, 'folder')

  /** Whether this user can hide files on this machine, and can tell that a placeholder was read. */
  static isAvailable(tree: Tree): boolean {
    try {
      const file = tree.files.find(path => tree.isRegular(path))!
      const sandbox = new Sandbox(tree.root, [file])
      const [command, ...args] = sandbox.prefix
      spawnSync(command!, [...args, 'cat', join(tree.root, file)])
      return sandbox.close().wasRead
    } catch {
      // /dev/shm is missing or read-only.
      return false
    }
  }

  /** `hidden` lists files and folders, relative to `root`. */
  constructor(root: string, hidden: readonly string[]) {
    writeFileSync(this.#file, `${hiddenFilesHint}\n`)
    mkdirSync(this.#folder)
    // Reading updates an access time that is this old, also with the mount option `relatime`.
    for (const path of [this.#file, this.#folder]) utimesSync(path, 0, 0)
    const entries = hidden.flatMap(path => {
      const target = join(root, path)
      const stats = statSync(target, { throwIfNoEntry: false })
      if (!stats) return []
      const escaped = target.replace(/[ \t\n\\]/g, one => `\\${octal(one)}`)
      return `${stats.isDirectory() ? this.#folder : this.#file} ${escaped} none bind\n`
    })
    const table = join(this.#dir, 'fstab')
    writeFileSync(table, entries.join(''))
    const script = 'mount --all --no-canonicalize --no-mtab --fstab "$0" && exec "$@"'
    this.prefix = ['unshare', '--mount', 'sh', '-c', script, table]
  }

  /** Removes the placeholders, and reports whether a program has read or listed one. */
  close(): { wasRead: boolean } {
    const wasRead = [this.#file, this.#folder].some(path => statSync(path).atimeMs !== 0)
    rmSync(this.#dir, { recursive: true })
    return { wasRead }
  }
}

function octal(character: string): string {
  return character.charCodeAt(0).toString(8).padStart(3, '0')
}
