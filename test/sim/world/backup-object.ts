// The addon's `BackupObject`, on simulated volumes and a simulated bucket. A part is a JSON text with its
// blocks, and encryption is a prefix that names the key, so that the checkers can read every object.
import { hash } from 'node:crypto'
import type { BackupObject, ObjectContent, TransferExport } from '../../../src/native.ts'
import type { ControlProcess } from './control-process.ts'
import { Connection, ioStep, orFailure } from './exports.ts'
import { blockBytes } from './storage.ts'

/** The content of a part. `start` and `end` are in bytes. */
export interface PartContent {
  identity: string
  start: number
  end: number
  blocks: [index: number, value: number][]
}

const encryption = /^age:\w+:/

/** Returns the text of an object, whatever key has encrypted it. */
export function plainText(body: string): string {
  return body.replace(encryption, '')
}

/** Returns the digest that a manifest lists for a part. */
export function digestOf(body: string): string {
  return hash('sha256', plainText(body))
}

/** The methods for directories are not simulated. */
type BucketObject = Pick<
  BackupObject,
  'setText' | 'text' | 'pack' | 'unpack' | 'useBuffer' | 'useConnections' | 'request' | 'close'
>

/** One object of a backup. */
export class SimObject implements BucketObject {
  isClosed = false
  readonly #process: ControlProcess
  readonly #prefix: string
  #body = ''

  constructor(process: ControlProcess, key: Buffer | null) {
    this.#process = process
    this.#prefix = key ? `age:${key.toString('hex', 0, 4)}:` : ''
  }

  setText(text: string): ObjectContent {
    this.#body = this.#prefix + text
    return { bytes: this.#body.length, sha256: hash('sha256', this.#body) }
  }

  text(): string | null {
    const prefix = encryption.exec(this.#body)?.[0] ?? ''
    return prefix === this.#prefix ? this.#body.slice(prefix.length) : null
  }

  pack(...[source, { from, origin, start, dataBytesMax }]: Parameters<BackupObject['pack']>) {
    return orFailure(async () => {
      await ioStep(this.#process, this)
      const connection = new Connection(this.#process, source)
      const left = [...connection.changes(from)].filter(([index]) => index * blockBytes >= start)
      const blocks = left.slice(0, Math.ceil(dataBytesMax / blockBytes))
      const end =
        blocks.length < left.length ? left[blocks.length]![0] * blockBytes : connection.size
      const part: PartContent = { identity: origin.to, start, end, blocks }
      const { storedBlockBytes } = this.#process.peer.cluster.world
      const content = this.setText(
        JSON.stringify(part) + ' '.repeat(blocks.length * storedBlockBytes),
      )
      return { end, data: blocks.length * blockBytes, content, digest: digestOf(this.#body) }
    })
  }

  unpack(expected: Parameters<BackupObject['unpack']>[0], target: TransferExport | null) {
    return orFailure(async () => {
      const [text, digest] = [this.text() ?? '', digestOf(this.#body)]
      const { identity, start, end } = expected
      const header = JSON.stringify({ identity, start, end }).slice(0, -1)
      if (!text.startsWith(`${header},`) || digest !== (expected.digest ?? digest))
        return { code: 'bad_request', message: 'the part is damaged' } as const
      if (!target) return { digest }
      const connection = new Connection(this.#process, target)
      for (const block of (JSON.parse(text) as PartContent).blocks) {
        await ioStep(this.#process, this)
        connection.write(...block)
      }
      return { digest }
    })
  }

  useBuffer(): void {}

  useConnections(): void {}

  async request(method: string, address: string, headers: Record<string, string>) {
    const url = new URL(address)
    const [, name, ...key] = url.pathname.split('/').map(decodeURIComponent)
    const request = { method, key: key.join('/'), query: url.searchParams, headers }
    const bucket = this.#process.peer.cluster.world.buckets.get(name!)!
    const reply = await bucket.request(this.#process, { ...request, body: this.#body })
    if (!reply) return { code: 'io', message: 'the connection was reset' } as const
    if (reply.status !== 200 || method !== 'GET') return reply
    this.#body = reply.text
    return { status: 200, text: '' }
  }

  close(): void {
    this.isClosed = true
  }
}
