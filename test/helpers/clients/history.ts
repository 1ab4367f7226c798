// Records the reads and writes of NBD clients with their start and end times, and checks that the
// history is linearizable. The checker is Porcupine, an independent implementation, built from
// test/tools/linearizability.
import { spawn } from 'node:child_process'
import { buildChecker } from '../../../scripts/testing/checker.ts'
import { blockBytes, type NbdSocket, type Outcome } from './nbd-socket.ts'

interface Operation {
  client: number
  block: number
  op: 'read' | 'write'
  value: number
  call: number
  /** Null if the outcome is unknown: the write may have taken effect, or may still do so. */
  return: number | null
}

/** The checker's result. `illegal` and `undecided` list block numbers. */
export interface Verdict {
  operations: number
  blocks: number
  unknown: number
  illegal: number[]
  undecided: number[]
}

/** The operations of all clients. Times come from one clock, and each written value is unique. */
export class History {
  readonly operations: Operation[] = []
  #nextValue = 1
  #nextClient = 1

  /**
   * Wraps a connection. `base` is added to its block numbers, so that several volumes can share one
   * history.
   */
  client(socket: NbdSocket, base = 0): BlockClient {
    return new BlockClient(this, socket, this.#nextClient++, base)
  }

  newValue(): number {
    return this.#nextValue++
  }

  async check(): Promise<Verdict> {
    const checker = await buildChecker()
    const lines = this.operations.map(one => `${JSON.stringify(one)}\n`).join('')
    return JSON.parse(await runChecker(checker, lines)) as Verdict
  }

  /** Runs the checker. If a block is not linearizable, throws with that block's operations. */
  async expectLinearizable(): Promise<Verdict> {
    const verdict = await this.check()
    const [bad] = [...verdict.illegal, ...verdict.undecided]
    if (bad === undefined) return verdict
    const operations = this.operations
      .filter(one => one.block === bad)
      .sort((a, b) => a.call - b.call)
    const lines = operations.map(one => JSON.stringify(one)).join('\n')
    throw new Error(`not linearizable: ${JSON.stringify(verdict)}\nblock ${bad}:\n${lines}`)
  }
}

/** An NBD connection whose operations are recorded in a `History`. */
export class BlockClient {
  readonly socket: NbdSocket
  readonly #history: History
  readonly #id: number
  readonly #base: number

  constructor(history: History, socket: NbdSocket, id: number, base: number) {
    this.#history = history
    this.socket = socket
    this.#id = id
    this.#base = base
  }

  /** Returns true if the write was acknowledged. After an error, the outcome is unknown. */
  async write(block: number): Promise<boolean> {
    const value = this.#history.newValue()
    // Record the write before sending it, because it may take effect without a reply.
    const entry: Operation = {
      ...{ client: this.#id, block: this.#base + block, op: 'write', value },
      ...{ call: now(), return: null },
    }
    this.#history.operations.push(entry)
    const outcome = await this.socket.write(block, encodeBlock(value))
    if (succeeded(outcome)) entry.return = now()
    return entry.return !== null
  }

  /** Returns the block's value, or null if the read failed. */
  async read(block: number): Promise<number | null> {
    const call = now()
    const outcome = await this.socket.read(block)
    if (outcome === 'gone' || outcome.errno !== 0) return null
    const value = decodeBlock(outcome.data!)
    this.#history.operations.push({
      ...{ client: this.#id, block: this.#base + block, op: 'read', value },
      ...{ call, return: now() },
    })
    return value
  }
}

function succeeded(outcome: Outcome): boolean {
  return outcome !== 'gone' && outcome.errno === 0
}

function now(): number {
  return Math.round(performance.now() * 1e6)
}

/** Returns a block that is filled with `value`. The value 0 gives a block of zeros. */
export function encodeBlock(value: number): Buffer {
  return Buffer.from(new Float64Array(blockBytes / 8).fill(value).buffer)
}

/** Returns the value that fills a block. Block writes are atomic, so a mixture is an error. */
export function decodeBlock(data: Buffer): number {
  const words = new Float64Array(new Uint8Array(data).buffer)
  const torn = words.find(word => word !== words[0])
  if (torn !== undefined) throw new Error(`a block is torn: it holds ${words[0]} and ${torn}`)
  return words[0]!
}

function runChecker(checker: string, lines: string): Promise<string> {
  const child = spawn(checker, [], { stdio: ['pipe', 'pipe', 'inherit'] })
  let out = ''
  child.stdout.on('data', chunk => {
    out += chunk
  })
  child.stdin.end(lines)
  return new Promise((resolve, reject) => {
    child.on('error', reject)
    child.on('close', code => {
      if (code === 0 || code === 1) resolve(out)
      else reject(new Error(`the checker exited with code ${code}`))
    })
  })
}
