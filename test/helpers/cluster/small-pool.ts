// A demo cluster with small disks, for the tests of a pool that runs full. It adds a ballast volume
// that takes or frees space on demand, and reads and writes whole ranges over NBD.
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { poll } from '../../../src/common/clock.ts'
import { blockBytes, NbdSocket, type Outcome } from '../clients/nbd-socket.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { apiOf, createVolume, exportAt, retry } from './api.ts'
import { DemoCluster } from './demo-cluster.ts'

/** One mebibyte. */
export const MiB = 2 ** 20
const enospc = 28
const pollMs = 50

/** An exported volume or snapshot with an open connection. Offsets and lengths are in bytes. */
export class OpenVolume {
  readonly #socket: NbdSocket
  readonly #unexport: () => Promise<unknown>

  constructor(socket: NbdSocket, unexport: () => Promise<unknown>) {
    this.#socket = socket
    this.#unexport = unexport
  }

  async read(offset: number, length: number): Promise<Buffer> {
    const parts: Buffer[] = []
    for (let at = offset; at < offset + length; at += MiB) {
      const outcome = await this.#socket.read(at / blockBytes, Math.min(MiB, offset + length - at))
      assert.ok(isAccepted(outcome) && outcome !== 'gone' && outcome.data)
      parts.push((outcome as { data: Buffer }).data)
    }
    return Buffer.concat(parts)
  }

  /** Returns false on ENOSPC, after which any part may have been written. Throws on other errors. */
  async write(offset: number, data: Buffer): Promise<boolean> {
    return isAccepted(await this.#socket.write(offset / blockBytes, data))
  }

  /** Writes a range that must fit, filled with `byte`. */
  async fill(offset: number, length: number, byte: number): Promise<void> {
    for (let at = offset; at < offset + length; at += MiB) {
      const data = Buffer.alloc(Math.min(MiB, offset + length - at), byte)
      assert.ok(await this.write(at, data), `no space at offset ${at}`)
    }
  }

  /** Like `write`, for a discard. */
  async discard(offset: number, length: number): Promise<boolean> {
    return isAccepted(await this.#socket.discard(offset / blockBytes, length))
  }

  /** Disconnects and deletes the export. */
  async close(): Promise<void> {
    this.#socket.close()
    await this.#unexport()
  }
}

function isAccepted(outcome: Outcome): boolean {
  if (outcome !== 'gone' && [0, enospc].includes(outcome.errno)) return outcome.errno === 0
  throw new Error(`the request failed: ${outcome === 'gone' ? outcome : `errno ${outcome.errno}`}`)
}

/** Three peers with one disk each, and the volume `ballast`. */
export class SmallPool {
  readonly demo = new DemoCluster()
  #ballast: OpenVolume | undefined
  #ballastBytes = 0

  async up(diskMib: number): Promise<void> {
    await this.demo.up('--no-volume', '--disk-size', `${diskMib}MiB`)
    await createVolume(this.api(), 'ballast', 1024 * MiB)
    this.#ballast = await this.open('ballast')
  }

  async down(): Promise<void> {
    await this.#ballast?.close().catch(() => undefined)
    await this.demo.down()
  }

  api(peer = 'p1'): ApiClient {
    return apiOf(this.demo.peer(peer).server)
  }

  async open(name: string, peer = 'p1'): Promise<OpenVolume> {
    const api = this.api(peer)
    const { id, uri } = await exportAt(api, name, { limitMs: hangGuardMs })
    const socket = await poll(
      hangGuardMs,
      pollMs,
      async () => (await NbdSocket.open(uri)) ?? undefined,
    )
    assert.ok(socket, `${name} is served`)
    const unexport = () => api.call('export.delete', { params: { id } })
    return new OpenVolume(socket!, () => retry(hangGuardMs, unexport))
  }

  /** Writes ballast until not even one more block fits. */
  async fillUp(): Promise<void> {
    for (const bytes of [MiB, 16 * blockBytes, blockBytes]) {
      const data = Buffer.alloc(bytes, 0xba)
      while (await this.#ballast!.write(this.#ballastBytes, data)) this.#ballastBytes += bytes
    }
  }

  /** Discards up to `bytes` of ballast, by default all of it. */
  async free(bytes = this.#ballastBytes): Promise<void> {
    // The last write that was refused may have been applied in part.
    const end = this.#ballastBytes + MiB
    this.#ballastBytes = Math.max(0, this.#ballastBytes - bytes)
    assert.ok(await this.#ballast!.discard(this.#ballastBytes, end - this.#ballastBytes))
  }

  /** Takes snapshots, however full the pool is. */
  take(...snapshots: string[]) {
    const body = { snapshots, keep_ms: null, lock_ms: null, freeze: false, force: true }
    return this.api().call('snapshot.create', { body })
  }

  deleteSnapshots(...snapshots: string[]) {
    return this.api().call('snapshot.delete', { body: { snapshots, force: false, dry_run: false } })
  }

  /** Deletes a volume permanently. */
  purge(name: string) {
    return this.api().call('volume.delete', { params: { name }, query: { purge: true } })
  }

  /** Waits until `isTrue` holds. A failure lists the tasks. */
  async until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
    if (await poll(hangGuardMs, pollMs, async () => (await isTrue()) || undefined)) return
    const tasks = JSON.stringify(await this.api().call('task.list'))
    throw new Error(`timed out waiting until ${what}; the tasks are ${tasks}`)
  }

  /** Waits until no task of these kinds is left. */
  untilDone(...kinds: string[]): Promise<void> {
    return this.until(`every ${kinds.join(' and ')} is done`, async () =>
      (await this.api().call('task.list')).every(task => !kinds.includes(task.kind)),
    )
  }
}
