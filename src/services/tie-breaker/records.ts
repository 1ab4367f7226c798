// The records in a bucket or a shared directory that name the winner of each generation
// (docs/internals/tie-breaker.md). Two winners would split the cluster, so this module trusts a storage
// only as far as it has tested it.
import { ShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import { native } from '../../native.ts'
import type { Bucket, ExclusiveBucket } from '../buckets/bucket.ts'

/**
 * The number of rounds in which two writers race to create the same object, to test a new
 * tie-breaker. A storage that checks for an object and then writes it fails only if two writers
 * overlap.
 */
const raceRounds = 8
const raceWriters = 4
/**
 * How many rehearsals pass between two races, if the credentials do not permit deletion. Each race
 * then leaves an object behind.
 */
const rehearsalsPerLeftover = 60
const marker = 'This folder decides which server of a Shoal cluster continues. Do not change it.\n'

/** An index in the consensus log of a voter. */
export interface LogPosition {
  peer: number
  incarnation: number
  index: number
}

/** The error for a tie-breaker that may let two writers create the same object. */
export class NotExclusive extends ShoalError {
  constructor(why: string) {
    super('refused', 'this storage cannot be a tie-breaker', {
      why: `${why}, so both voters could continue alone`,
      next: 'use an S3 service that honours If-None-Match, a bucket without versioning, or a file share with hard links',
    })
  }
}

/** The folder of one tie-breaker. All methods throw the errors of the bucket. */
export class TieBreakRecords {
  readonly #bucket: Bucket & ExclusiveBucket
  readonly #folder: string
  #racesToOmit = 0

  constructor(bucket: Bucket & ExclusiveBucket, id: string) {
    this.#bucket = bucket
    this.#folder = `tie-breaker-${id}`
  }

  /**
   * Creates the folder, and races writers for new records.
   * @throws NotExclusive if the storage lets two of them succeed.
   */
  async prepare(): Promise<void> {
    await this.#put('marker', marker)
    try {
      await this.verify()
      for (let round = 0; round < raceRounds; round++) await this.#race()
    } catch (thrown) {
      await this.#delete('marker')
      throw thrown
    }
  }

  /**
   * Checks that this peer sees the folder that `prepare` has created, and that writes are still exclusive.
   * Without the marker, an unmounted share or another server would give each peer records of its own.
   *
   * @throws ShoalError `not_found` without the marker; NotExclusive if it can be overwritten.
   */
  async verify(): Promise<void> {
    await this.#requireMarker()
    if (await this.#create('marker', marker))
      throw new NotExclusive('it has replaced an existing object')
  }

  async #requireMarker(): Promise<void> {
    if ((await this.#read('marker')) !== marker) {
      throw new ShoalError('not_found', `the tie-breaker lacks its file ${this.#folder}/marker`, {
        next: 'mount its directory on both voters; if the file was deleted, set the tie-breaker again',
      })
    }
  }

  /**
   * Does what two simultaneous claims would do, with a new object. A storage that is full, read-only or no
   * longer exclusive thus fails before an emergency.
   *
   * @throws NotExclusive; the errors of `verify`.
   */
  async rehearse(): Promise<void> {
    await this.verify()
    if (this.#racesToOmit > 0) {
      this.#racesToOmit--
      return this.#put('test-space', marker)
    }
    const isDeleted = await this.#race()
    if (!isDeleted) this.#racesToOmit = rehearsalsPerLeftover - 1
  }

  /** Creates the record of a generation again if it is missing, and returns whether it was. */
  async repair(generation: number, winner: number): Promise<boolean> {
    if ((await this.winner(generation)) !== null) return false
    await this.claim(generation, winner)
    return true
  }

  /**
   * Claims a generation for `peer` like {@link claim}, and returns the winner. That is the other voter if it
   * has won a later generation: `peer` was then restored to one that had passed without a claim (rule T10).
   */
  async contest(generation: number, peer: number): Promise<number> {
    const [winner, text] = await Promise.all([this.claim(generation, peer), this.#read('newest')])
    if (winner !== peer) return winner
    const newest = /^\{"peer":(\d+),"generation":(\d+)[,}]/.exec(text ?? '')
    if (newest && Number(newest[2]) >= generation) return Number(newest[1])
    await this.#put('newest', `${JSON.stringify({ peer, generation })}\n`)
    return peer
  }

  /** Records that both voters have reached `generation`, unless a later one is recorded (rule T11). */
  async recordOpened(generation: number): Promise<void> {
    await this.#requireMarker()
    if ((await this.#generationIn('opened')) < generation)
      await this.#put('opened', `${JSON.stringify({ generation })}\n`)
  }

  /**
   * Returns whether a generation has begun after the log index `index`. A voter whose log ends there was
   * then restored (rule T11). This only reads, so a full storage answers too.
   */
  async hasGenerationAfter(index: number): Promise<boolean> {
    await this.#requireMarker()
    const numbers = await Promise.all([this.#generationIn('opened'), this.#generationIn('newest')])
    return Math.max(...numbers) > index
  }

  /** Records how far the log of a voter that runs alone has come (rule T11). */
  async recordProgress({ peer, incarnation, index }: LogPosition): Promise<void> {
    await this.#requireMarker()
    await this.#put('alone', `${JSON.stringify({ peer, incarnation, index })}\n`)
  }

  /** Returns whether a voter has run alone beyond `end`. If its log ends there, it was restored (rule T11). */
  async hasProgressAfter(end: LogPosition): Promise<boolean> {
    const text = (await this.#read('alone')) ?? ''
    const fields = /^\{"peer":(\d+),"incarnation":(\d+),"index":(\d+)[,}]/.exec(text)
    if (!fields) return false
    const [peer, incarnation, index] = fields.slice(1).map(Number)
    return peer === end.peer && incarnation === end.incarnation && index! > end.index
  }

  /**
   * Records that `peer` votes in this `incarnation` of the cluster, if a recovery has begun it (rule T12).
   * @throws ShoalError `conflict` if a later one is recorded, because `peer` would then lose every claim.
   */
  async recordIncarnation(incarnation: number, peer: number): Promise<void> {
    const recorded = (await this.lastRecovery())?.incarnation ?? 1
    if (recorded > incarnation) {
      throw new ShoalError('conflict', 'the tie-breaker knows of a later recovery of the cluster', {
        why: 'if the recovered peers are permanently lost, set the tie-breaker again',
      })
    }
    if (recorded === incarnation) return
    await this.#requireMarker()
    await this.#put('recovered', `${JSON.stringify({ peer, incarnation })}\n`)
  }

  /** Returns the last recovery that a voter has recorded, or null. */
  async lastRecovery(): Promise<{ peer: number; incarnation: number } | null> {
    const text = (await this.#read('recovered')) ?? ''
    const fields = /^\{"peer":(\d+),"incarnation":(\d+)[,}]/.exec(text)
    return fields && { peer: Number(fields[1]), incarnation: Number(fields[2]) }
  }

  /** Returns the generation that a file names, or 0. */
  async #generationIn(name: 'opened' | 'newest'): Promise<number> {
    return Number(/"generation":(\d+)[,}]/.exec((await this.#read(name)) ?? '')?.[1] ?? 0)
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

  /**
   * Lets two writers race to create a test object. Returns whether that object could be deleted
   * afterwards.
   */
  async #race(): Promise<boolean> {
    const name = `test-${systemRandom.hex(8)}`
    const texts = Array.from({ length: raceWriters }, (_, writer) => `writer ${writer}\n`)
    // Each writer acts like a claim: it reads the record back, and must find what all others find.
    const attempt = async (text: string) => ({
      isCreated: await this.#create(name, text),
      found: await this.#read(name),
    })
    const attempts = texts.map(attempt)
    await Promise.allSettled(attempts)
    const isDeleted = await this.#delete(name)
    const results = await Promise.all(attempts)
    const found = new Set(results.flatMap(one => one.found ?? []))
    const created = results.filter(one => one.isCreated).length
    if (created > 1 || found.size > 1)
      throw new NotExclusive('two simultaneous writers have both won')
    if (found.size > 0) return isDeleted
    throw new ShoalError('unavailable', 'the tie-breaker does not show a new object')
  }

  #put(name: string, text: string): Promise<void> {
    const object = newObject()
    return this.#bucket.put(`${this.#folder}/${name}`, object, object.setText(text))
  }

  #create(name: string, text: string): Promise<boolean> {
    const object = newObject()
    return this.#bucket.create(`${this.#folder}/${name}`, object, object.setText(text))
  }

  /**
   * Returns the text of an object, or null. Some servers let two writers create the same object in a
   * bucket with versioning, and too rarely for a test to find that.
   * @throws NotExclusive if the reply shows versioning.
   */
  async #read(name: string): Promise<string | null> {
    const object = newObject()
    const exists = await this.#bucket.get(`${this.#folder}/${name}`, object)
    if (this.#bucket.hasReadVersion) throw new NotExclusive('its bucket has versioning')
    return exists ? (object.text() ?? '') : null
  }

  /**
   * Deletes an object, and returns whether that has succeeded. The credentials need not permit
   * deletion.
   */
  #delete(name: string): Promise<boolean> {
    return this.#bucket.delete(`${this.#folder}/${name}`).then(
      () => true,
      () => false,
    )
  }
}

function newObject() {
  return new (native().BackupObject)(null, null)
}
