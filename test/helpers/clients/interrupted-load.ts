// Writes to a volume over NBD until its peer dies, and later checks that every acknowledged write has
// survived. A write that was in flight may or may not have taken effect, but must not change afterwards.
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { sleep } from '../sleep.ts'
import { blockBytes, NbdSocket } from './nbd-socket.ts'

/** The load writes to the start of each extent, and so to several PGs. */
const extents = [0, 1, 2, 3]
const blocksPerExtent = 1024
const writtenBlocks = 16
const pauseMs = 20
/** The size of a volume for this load, in bytes. */
export const loadedBytes = extents.length * blocksPerExtent * blockBytes

/** For each written block, the texts with which it may be filled. An empty text stands for zeros. */
export type Contents = Map<number, string[]>

const blockOf = (text: string): Buffer => Buffer.alloc(blockBytes, text || 0)

/** One writer for each extent, all on one connection. */
export class InterruptedLoad {
  readonly #contents: Contents = new Map()
  readonly #socket: NbdSocket
  readonly #writers: Promise<unknown>
  #pauseMs = pauseMs
  #writes = 0

  constructor(socket: NbdSocket) {
    this.#socket = socket
    this.#writers = Promise.all(extents.map(extent => this.#write(extent)))
  }

  /** The number of acknowledged writes. */
  get writes(): number {
    return this.#writes
  }

  /** Ends the pauses between writes, so that the interruption finds writes in flight. */
  hurry(): void {
    this.#pauseMs = 0
  }

  /** Waits until the connection has broken, and returns what the volume may hold. */
  async interrupted(): Promise<Contents> {
    await this.#writers
    return this.#contents
  }

  async #write(extent: number): Promise<void> {
    const random = seededRandom(extent)
    for (let count = 0; ; count++) {
      const block = extent * blocksPerExtent + Math.floor(random.fraction() * writtenBlocks)
      const text = `write ${count} of extent ${extent};`
      this.#contents.set(block, [...(this.#contents.get(block) ?? ['']), text])
      const outcome = await this.#socket.write(block, blockOf(text))
      if (outcome === 'gone') return
      assert.is(outcome.errno, 0)
      this.#contents.set(block, [text])
      this.#writes++
      if (this.#pauseMs > 0) await sleep(this.#pauseMs)
    }
  }
}

/**
 * Checks a volume against `contents`, writes `text` to each extent, and updates `contents`.
 * Returns false if the export is not there yet. @throws For wrong data, or an error of a request.
 */
export async function verifyAndWrite(
  uri: string,
  contents: Contents,
  text: string,
): Promise<boolean> {
  const socket = await NbdSocket.reopen(uri)
  if (!socket) return false
  try {
    for (const [block, allowed] of contents) {
      const outcome = await socket.read(block)
      if (outcome === 'gone') assert.unreachable(`${uri} has closed the connection`)
      else {
        const found = allowed.find(one => outcome.data?.equals(blockOf(one)))
        const seen = outcome.data?.toString('utf8', 0, 32) ?? `errno ${outcome.errno}`
        assert.ok(found !== undefined, `block ${block} of ${uri} has ${seen}, not ${allowed}`)
        contents.set(block, [found])
      }
    }
    for (const block of extents.map(extent => extent * blocksPerExtent)) {
      assert.equal(await socket.write(block, blockOf(text)), { errno: 0, data: null })
      contents.set(block, [text])
    }
    await socket.disconnect()
    return true
  } finally {
    socket.close()
  }
}
