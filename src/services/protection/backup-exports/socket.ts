// Serves one exported backup to the NBD clients of a unix socket. The addon speaks the protocol and copies
// the data; this module passes each read to the image.

import { rm } from 'node:fs/promises'
import { createServer, type Socket } from 'node:net'
import { toShoalError } from '../../../common/errors.ts'
import { listenAgainIfDeleted } from '../../../common/os/unix-socket.ts'
import { type ByteRange, type ImageConnection, native } from '../../../native.ts'
import { boundsOf, rangeOf } from '../backups/format/ranges.ts'
import type { BackupImage } from './image.ts'

/** The most clients of one exported backup. Each occupies a thread. */
const clientsMax = 16

/** The exported backup that a `BackupSocket` serves, and its callbacks. */
export interface SocketInit {
  path: string
  /** The name of the NBD export, and its size in bytes. */
  name: string
  size: number
  openImage: () => Promise<BackupImage>
  /** Called with the reason for each read that has failed. */
  onFailure: (message: string) => void
}

/**
 * Serves one exported backup on a unix socket. It keeps the backup's image open while there are
 * clients.
 */
export class BackupSocket {
  readonly #init: SocketInit
  readonly #server = createServer({ pauseOnConnect: true }, socket => this.#accept(socket))
  readonly #clients = new Set<ImageConnection>()
  #image: Promise<BackupImage> | undefined
  #isClosed = false

  constructor(init: SocketInit) {
    this.#init = init
  }

  get hasClients(): boolean {
    return this.#clients.size > 0
  }

  /** Creates the socket, in place of one that an earlier daemon has left. */
  async listen(): Promise<void> {
    await rm(this.#init.path, { force: true })
    await this.listenIfMissing()
    this.#server.on('error', thrown => this.#fail(thrown))
  }

  /** Creates the socket and its directory unless the socket exists, and returns whether it has. */
  listenIfMissing(): Promise<boolean> {
    return listenAgainIfDeleted(this.#server, this.#init.path, () => this.#isClosed, 0o700)
  }

  /** Removes the socket, and disconnects its clients. */
  close(): void {
    this.#isClosed = true
    this.#server.close()
    for (const client of this.#clients) client.close()
  }

  #accept(socket: Socket): void {
    const { fd } = (socket as unknown as { _handle: { fd: number } })._handle
    try {
      if (this.#clients.size >= clientsMax) return
      const client = new (native().ImageConnection)(fd, this.#init.name, this.#init.size)
      this.#serve(client).catch(thrown => this.#fail(thrown))
    } catch (thrown) {
      this.#fail(thrown)
    } finally {
      socket.destroy()
    }
  }

  async #serve(client: ImageConnection): Promise<void> {
    this.#clients.add(client)
    try {
      let request = await client.next(true)
      // A broken connection ends like a closed one.
      while (!('code' in request) && request.read)
        request = await client.next(await this.#fill(client, request.read))
    } finally {
      client.close()
      this.#clients.delete(client)
      if (!this.hasClients) this.#closeImage()
    }
  }

  /**
   * Fills the reply to a client's read with the backup's data, and returns whether all of it could
   * be read.
   */
  async #fill(client: ImageConnection, read: ByteRange): Promise<boolean> {
    try {
      const image = await this.#openImage()
      await image.read(rangeOf(read), (part, within) => client.fill(part, within.map(boundsOf)))
      return true
    } catch (thrown) {
      this.#fail(thrown)
      return false
    }
  }

  /** Opens the backup's image once, for all reads. After a failure, the next read tries again. */
  #openImage(): Promise<BackupImage> {
    this.#image ??= this.#init.openImage().catch(thrown => {
      this.#image = undefined
      throw thrown
    })
    return this.#image
  }

  #closeImage(): void {
    this.#image?.then(image => image.close()).catch(() => undefined)
    this.#image = undefined
  }

  #fail(thrown: unknown): void {
    const { message, why } = toShoalError(thrown)
    this.#init.onFailure(why ? `${message}: ${why}` : message)
  }
}
