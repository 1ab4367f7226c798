// The local record of the tests that have passed in this checkout. Each test has a file of its own, so that
// two runs at the same time lose nothing of each other.
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { digestOf } from './tree.ts'

/** The folder of the record, relative to the repository. */
export const passedPath = '.cache/passed-tests'

/** Keeps the latest pass of each test. An `id` names the test and its arguments, and a `key` its inputs. */
export class PassedTests {
  readonly #dir: string

  constructor(root: string) {
    this.#dir = join(root, passedPath)
  }

  /** Returns the number of cases, if the latest run of the test has passed with these inputs. */
  find(id: string, key: string): number | undefined {
    try {
      const entry = JSON.parse(readFileSync(this.#pathOf(id), 'utf8'))
      return entry.key === key ? entry.passed : undefined
    } catch {
      // The file is missing, or a run was interrupted while it wrote it.
      return undefined
    }
  }

  /** Records that `passed` cases, which are all, have passed. */
  add(id: string, key: string, passed: number): void {
    mkdirSync(this.#dir, { recursive: true })
    writeFileSync(this.#pathOf(id), JSON.stringify({ id, key, passed }))
  }

  /** Forgets the test, if it is known. */
  remove(id: string): void {
    rmSync(this.#pathOf(id), { force: true })
  }

  #pathOf(id: string): string {
    return join(this.#dir, `${digestOf([id])}.json`)
  }
}
