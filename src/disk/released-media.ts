// Remembers what Shoal itself has left on the disks, log devices and caches that this peer has released.
// Only their ends are erased, so a search finds data on them. They count as blank for as long as their
// digest is unchanged. Any failure here only means that the operator must add `--wipe`.
import { readFile } from 'node:fs/promises'
import { replaceFile } from '../common/os/replace-file.ts'
import type { DiskProbe } from '../data/protocol.ts'
import { type Contents, searchContents } from './contents.ts'
import { labelledPaths } from './store-labels.ts'

const digestsMax = 256

/** The file `released.json` of the peer directory, which lists the digests of the latest media. */
export class ReleasedMedia {
  readonly #file: string
  readonly #probe: (path: string) => Promise<DiskProbe>
  /** Resolves when the releases that have begun are recorded. */
  #recording: Promise<unknown> = Promise.resolve()

  /** `probe` inspects the ends of a medium. */
  constructor(file: string, probe: (path: string) => Promise<DiskProbe>) {
    this.#file = file
    this.#probe = probe
  }

  /**
   * Runs `erase`, which makes the ends of the medium at `path` blank, and those of its log device. Only a
   * medium that had a label of Shoal before is recorded, because the path may lead to another drive.
   */
  async release<T>(path: string, erase: () => Promise<T>): Promise<T> {
    const erasing = labelledPaths(path).then(async paths => ({ paths, result: await erase() }))
    this.#enqueue(async () => {
      for (const one of (await erasing).paths) await this.#record(one)
    })
    return (await erasing).result
  }

  /** Records a medium that was blank, and that Shoal may have formatted before its addition failed. */
  abandon(path: string): void {
    this.#enqueue(() => this.#record(path))
  }

  /** Returns whether a medium with these contents is as this peer has released it. */
  async isUnchanged({ digest, unreadableAt }: Contents): Promise<boolean> {
    await this.settled()
    return unreadableAt === null && (await this.#digests()).includes(digest)
  }

  /** Resolves when no released medium is being read any more. */
  async settled(): Promise<void> {
    await this.#recording
  }

  #enqueue(work: () => Promise<void>): void {
    this.#recording = this.#recording.then(work).catch(() => undefined)
  }

  async #record(path: string): Promise<void> {
    const { found, size } = await this.#probe(path)
    if (found !== null) return
    const { digest } = await searchContents(path, size)
    const digests = [...(await this.#digests()), digest].slice(-digestsMax)
    await replaceFile(this.#file, `${JSON.stringify(digests)}\n`)
  }

  #digests(): Promise<string[]> {
    return readFile(this.#file, 'utf8')
      .then(text => Array.from<string>(JSON.parse(text)))
      .catch(() => [])
  }
}
