// The addon's `BackupObject`, on simulated volumes and a simulated bucket. A part is a JSON text with its
// blocks, and encryption is a prefix that names the key, so that the checkers can read every object.
import { hash } from 'node:crypto'
import { crc32 } from 'node:zlib'
import type {
  BackupObject,
  BackupPart,
  ByteRange,
  ObjectContent,
  TransferExport,
} from '../../../src/native.ts'
import type { ControlProcess } from './control-process.ts'
import { Connection, ioStep, isWithin, orFailure } from './exports.ts'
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
  'setText' | 'text' | 'pack' | 'digest' | 'unpack' | 'useConnections' | 'request' | 'close'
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

  pack(...[source, { from, origin, start, end, changes }]: Parameters<BackupObject['pack']>) {
    return orFailure(async () => {
      await ioStep(this.#process, this)
      const all = new Connection(this.#process, source).changes(from)
      const ranges = changes.map(one => ({ start: one.offset, end: one.offset + one.length }))
      const blocks = [...all].filter(([index]) => isWithin(index, ranges))
      const part: PartContent = { identity: origin.to, start, end, blocks }
      const { storedBlockBytes } = this.#process.peer.cluster.world
      const { bytes } = this.setText(
        JSON.stringify(part) + ' '.repeat(blocks.length * storedBlockBytes),
      )
      return { bytes, crc32: crc32(this.#body), digest: digestOf(this.#body) }
    })
  }

  async digest() {
    return { sha256: hash('sha256', this.#body) }
  }

  async md5() {
    return hash('md5', this.#body, 'buffer')
  }

  async unpack(expected: Parameters<BackupObject['unpack']>[0], into: SimPart) {
    const [text, digest] = [this.text() ?? '', digestOf(this.#body)]
    const { identity, start, end } = expected
    const header = JSON.stringify({ identity, start, end }).slice(0, -1)
    if (!text.startsWith(`${header},`) || digest !== (expected.digest ?? digest))
      return { code: 'bad_request', message: 'the part is damaged' } as const
    const { blocks } = JSON.parse(text) as PartContent
    into.blocks = blocks
    const ranges = blocks.map(([at]) => ({ start: at * blockBytes, end: (at + 1) * blockBytes }))
    return { digest, data: blocks.length * blockBytes, ranges }
  }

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

/** The verified content of a part. */
export class SimPart implements BackupPart {
  isClosed = false
  blocks: PartContent['blocks'] = []
  readonly #process: ControlProcess

  constructor(process: ControlProcess) {
    this.#process = process
  }

  write(target: TransferExport, within: ByteRange[]) {
    return orFailure(async () => {
      const connection = new Connection(this.#process, target)
      const blocks = this.blocks.filter(([index]) => isWithin(index, within))
      for (const block of blocks) {
        await ioStep(this.#process, this)
        connection.write(...block)
      }
      return { data: blocks.length * blockBytes, zeros: 0 }
    })
  }

  close(): void {
    this.isClosed = true
  }
}
