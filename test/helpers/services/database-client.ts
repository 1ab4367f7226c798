// A client of PostgreSQL that inserts numbered rows, reconnects after every error, and remembers which rows
// the server has acknowledged.
import { spawn } from 'node:child_process'
import { createInterface } from 'node:readline'
import * as assert from 'uvu/assert'
import { tool } from '../cluster/demo-cluster.ts'
import { sleep } from '../sleep.ts'
import { programs } from './two-servers.ts'

const settings =
  'user=postgres password=test sslmode=disable tcp_user_timeout=15000 keepalives_idle=2 keepalives_interval=2'
const intervalMs = 250

/** Owns the connection, and the numbers of the acknowledged rows. */
export class DatabaseClient {
  readonly #psql: [string, ...string[]]
  readonly #acknowledged: number[] = []
  #next = 0
  #lastMs = performance.now()
  #longestPauseMs = 0
  #disconnect: (() => void) | undefined
  #isStopped = false

  /** `timeoutSeconds` limits each attempt to connect. */
  constructor({ host = '10.0.0.50', timeoutSeconds = 2 } = {}) {
    const database = `host=${host} connect_timeout=${timeoutSeconds} ${settings}`
    this.#psql = [`${programs}/psql`, '-XAtq', '-v', 'ON_ERROR_STOP=1', database]
  }

  /** The number of acknowledged rows. */
  get writes(): number {
    return this.#acknowledged.length
  }

  async start(): Promise<void> {
    await tool(...this.#psql, '-c', 'create table rows (number int)')
    this.#lastMs = performance.now()
    void this.#keepWriting()
  }

  stop(): void {
    this.#isStopped = true
    this.#disconnect?.()
  }

  /** Returns the longest time between two acknowledgements since the last call, in ms. */
  takePauseMs(): number {
    const pauseMs = this.#longestPauseMs
    this.#longestPauseMs = 0
    return pauseMs
  }

  /** Fails unless the database has every acknowledged row. */
  async verify(): Promise<void> {
    const expected = [...this.#acknowledged]
    const stored = new Set((await tool(...this.#psql, '-c', 'table rows')).split('\n').map(Number))
    assert.equal(
      expected.filter(number => !stored.has(number)),
      [],
      'acknowledged rows were lost',
    )
  }

  async #keepWriting(): Promise<void> {
    for (; !this.#isStopped; await sleep(intervalMs)) {
      const child = spawn(this.#psql[0], this.#psql.slice(1), { stdio: ['pipe', 'pipe', 'ignore'] })
      this.#disconnect = () => child.kill()
      child.stdin.on('error', () => undefined)
      // psql prints the number only after the commit has succeeded.
      const insert = () => {
        const number = ++this.#next
        child.stdin.write(`insert into rows values (${number});\n\\echo ${number}\n`)
      }
      insert()
      for await (const line of createInterface(child.stdout)) {
        this.#acknowledged.push(Number(line))
        this.#longestPauseMs = Math.max(this.#longestPauseMs, performance.now() - this.#lastMs)
        this.#lastMs = performance.now()
        setTimeout(insert, intervalMs)
      }
    }
  }
}
