// The records in a bucket or a shared directory that name the winner of each generation
// (docs/internals/tie-breaker.md). Two winners would split the cluster, so this module trusts a storage
// only as far as it has tested it.
import { ShoalError } from '../../common/errors.ts'
import { native } from '../../native.ts'
import type { Bucket, ExclusiveBucket } from '../backups/bucket.ts'

/** A storage that checks for an object and then writes it fails only if two writers overlap. */
const raceRounds = 8
const raceWriters = 4
const marker = 'This folder decides which server of a Shoal cluster continues. Do not change it.\n'

/** The folder of one tie-breaker. All methods throw the errors of the bucket. */
export class TieBreakRecords {
  readonly #bucket: Bucket & ExclusiveBucket
  readonly #folder: string

  constructor(bucket: Bucket & ExclusiveBucket, id: string) {
    this.#bucket = bucket
    this.#folder = `tie-breaker-${id}`
  }

  /**
   * Creates the folder, and races writers for new records.
   * @throws ShoalError `refused` if the storage lets two of them succeed.
   */
  async prepare(): Promise<void> {
    const object = newObject()
    await this.#bucket.put(`${this.#folder}/marker`, object, object.setText(marker))
    try {
      await this.verify()
      for (let round = 0; round < raceRounds; round++) await this.#race(`test-${round}`)
    } catch (thrown) {
      await this.#delete('marker')
      throw thrown
    }
  }

  /**
   * Checks that this peer sees the folder that `prepare` has created, and that writes are still exclusive.
   * Without the marker, an unmounted share or another server would give each peer records of its own.
   *
   * @throws ShoalError `not_found` without the marker; `refused` if it can be overwritten.
   */
  async verify(): Promise<void> {
    if ((await this.#read('marker')) !== marker) {
      throw new ShoalError('not_found', `the tie-breaker lacks its file ${this.#folder}/marker`, {
        next: 'mount its directory on both voters; if the file was deleted, set the tie-breaker again',
      })
    }
    if (await this.#create('marker', marker))
      throw notExclusive('it has replaced an existing object')
  }

  /** Claims a generation for `peer`, and returns the winner. It can be repeated after any error. */
  async claim(generation: number, peer: number): Promise<number> {
    await this.verify()
    // The result does not decide: a repeated request is refused by the record that the first has created.
    await this.#create(`generation-${generation}`, `${JSON.stringify({ peer })}\n`)
    const winner = await this.winner(generation)
    if (winner !== null) return winner
    throw new ShoalError('unavailable', 'the tie-breaker does not show the new record yet')
  }

  /** Returns the peer that has claimed a generation, or null. */
  async winner(generation: number): Promise<number | null> {
    const name = `generation-${generation}`
    const text = await this.#read(name)
    if (text === null) return null
    const peer = /^\{"peer":(\d+)[,}]/.exec(text)?.[1]
    if (peer !== undefined) return Number(peer)
    throw new ShoalError('io', `the tie-breaker's record ${this.#folder}/${name} is damaged`, {
      next: 'set the tie-breaker again',
    })
  }

  async #race(name: string): Promise<void> {
    const texts = Array.from({ length: raceWriters }, (_, writer) => `writer ${writer}\n`)
    // Each writer acts like a claim: it reads the record back, and must find what all others find.
    const attempt = async (text: string) => ({
      isCreated: await this.#create(name, text),
      found: await this.#read(name),
    })
    const results = await Promise.all(texts.map(attempt)).finally(() => this.#delete(name))
    const found = new Set(results.flatMap(one => one.found ?? []))
    const created = results.filter(one => one.isCreated).length
    if (created > 1 || found.size > 1) throw notExclusive('two simultaneous writers have both won')
    if (found.size === 0) throw notExclusive('it does not return an object that was just written')
  }

  #create(name: string, text: string): Promise<boolean> {
    const object = newObject()
    return this.#bucket.create(`${this.#folder}/${name}`, object, object.setText(text))
  }

  async #read(name: string): Promise<string | null> {
    const object = newObject()
    return (await this.#bucket.get(`${this.#folder}/${name}`, object))
      ? (object.text() ?? '')
      : null
  }

  /** The credentials need not permit deletion. */
  #delete(name: string): Promise<void> {
    return this.#bucket.delete(`${this.#folder}/${name}`).catch(() => undefined)
  }
}

function newObject() {
  return new (native().BackupObject)(null, null)
}

function notExclusive(why: string): ShoalError {
  return new ShoalError('refused', 'this storage cannot be a tie-breaker', {
    why: `${why}, so both voters could continue alone`,
    next: 'use an S3 service that honours If-None-Match, or a file share with hard links',
  })
}
