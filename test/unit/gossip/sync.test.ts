// Tests anti-entropy between two record stores, and the robustness of the sync codec.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Random, seededRandom } from '../../../src/common/random.ts'
import {
  decodeRecords,
  decodeSummary,
  encodeRecords,
  encodeSummary,
} from '../../../src/gossip/anti-entropy/sync-codec.ts'
import { eventsPerPeerMax, summaryEntriesMax } from '../../../src/gossip/limits.ts'
import { signatureBytes } from '../../../src/gossip/membership/keys.ts'
import { RecordError } from '../../../src/gossip/records/errors.ts'
import { RecordStore, type StoredRecord } from '../../../src/gossip/records/record-store.ts'
import type { Body } from '../../../src/gossip/records/types.ts'
import { digestOf, eventOf } from './fixtures.ts'

const sync = suite('gossip sync')
const bodies: Body[] = [{ kind: 'map', map_epoch: 1 }, digestOf(1), eventOf('x')]

/** Returns a record whose bytes describe it, so that `ofBytes` can reconstruct it. */
function recordOf(kind: number, peer: number, incarnation: number, sequence: number) {
  const bytes = Buffer.from(JSON.stringify([kind, peer, incarnation, sequence]))
  return { origin: { peer, incarnation, sequence }, body: bodies[kind]!, bytes }
}

function ofBytes(bytes: Uint8Array): StoredRecord {
  const [kind, peer, incarnation, sequence] = JSON.parse(Buffer.from(bytes).toString()) as number[]
  return recordOf(kind!, peer!, incarnation!, sequence!)
}

function fill(store: RecordStore, random: Random, count: number): void {
  const below = (limit: number) => Math.floor(random.fraction() * limit)
  for (let round = 0; round < count; round++)
    store.offer(recordOf(below(3), 1 + below(5), 1 + below(3), 1 + below(40)))
}

function texts(store: RecordStore): string[] {
  return [...store.records()].map(record => Buffer.from(record.bytes).toString()).sort()
}

/** Runs one sync through the codec, in both directions. Returns the number of records sent. */
function exchange(initiator: RecordStore, responder: RecordStore, bytesMax: number): number {
  const toResponder = decodeSummary(encodeSummary(initiator.summary()))
  const toInitiator = decodeSummary(encodeSummary(responder.summary()))
  const lacking = decodeRecords(encodeRecords(responder.missing(toResponder, bytesMax)))
  for (const bytes of lacking) initiator.offer(ofBytes(bytes))
  const owed = decodeRecords(encodeRecords(initiator.missing(toInitiator, bytesMax)))
  for (const bytes of owed) responder.offer(ofBytes(bytes))
  return lacking.length + owed.length
}

sync('any two stores converge, and then send nothing', () => {
  for (let seed = 0; seed < 200; seed++) {
    const random = seededRandom(seed)
    const [a, b] = [new RecordStore(), new RecordStore()]
    fill(a, random, 60)
    fill(b, random, 60)
    // Use a small limit, so that convergence takes many rounds.
    const bytesMax = 40 + Math.floor(random.fraction() * 400)
    let rounds = 0
    while (exchange(a, b, bytesMax) > 0) assert.ok(++rounds < 300, `seed ${seed} does not converge`)
    assert.equal(texts(a), texts(b), `seed ${seed}`)
  }
})

sync('the newest events of each peer are kept, regardless of arrival order', () => {
  const store = new RecordStore()
  const random = seededRandom(3)
  const numbers = Array.from({ length: 50 }, (_, index) => index + 1)
  numbers.sort(() => random.fraction() - 0.5)
  for (const sequence of numbers) store.offer(recordOf(2, 1, 1, sequence))
  const kept = [...store.records()].map(record => record.origin.sequence)
  assert.equal(
    kept.sort((a, b) => a - b),
    Array.from({ length: eventsPerPeerMax }, (_, index) => 51 - eventsPerPeerMax + index),
  )
  assert.not(store.offer(recordOf(2, 1, 1, 50)))
  assert.not(store.offer(recordOf(2, 1, 1, 3)))
})

sync('the records of former members are dropped', () => {
  const store = new RecordStore()
  fill(store, seededRandom(1), 200)
  store.keepOnly(peer => peer === 2)
  assert.ok([...store.records()].length > 1)
  assert.ok([...store.records()].every(record => record.origin.peer === 2))
})

sync('the fingerprints depend only on the records that are still stored', () => {
  const [history, copy] = [new RecordStore(), new RecordStore()]
  const random = seededRandom(5)
  const source = new RecordStore()
  for (let round = 0; round < 500; round++) {
    fill(source, random, 1)
    for (const record of source.records())
      history.offer({ ...record, bytes: Buffer.from(random.hex(signatureBytes), 'hex') })
  }
  history.keepOnly(peer => peer !== 2)
  for (const record of history.records()) copy.offer(record)
  assert.equal(history.fingerprints(), copy.fingerprints())
  assert.is(history.fingerprints().filter(fingerprint => fingerprint !== 0).length, 4)
})

sync('corrupt messages are rejected without allocating for their counts', () => {
  const random = seededRandom(11)
  const store = new RecordStore()
  fill(store, random, 100)
  const records = [...store.records()].map(record => record.bytes)
  const good = [encodeSummary(store.summary()), encodeRecords(records)]
  for (let round = 0; round < 3000; round++) {
    const bytes = Uint8Array.from(good[round % 2]!)
    for (let count = 1 + Math.floor(random.fraction() * 4); count > 0; count--) {
      // Prefer the start of the message, where the counts are.
      const at = Math.floor(random.fraction() ** 3 * bytes.length)
      bytes[at] = Math.floor(random.fraction() * 256)
    }
    const cut = bytes.subarray(0, Math.ceil(random.fraction() * bytes.length * 2))
    readOrRefuse(() => decodeSummary(cut))
    readOrRefuse(() => decodeRecords(cut))
  }
  const huge = Buffer.alloc(5)
  huge[0] = 1
  huge.writeUInt32LE(summaryEntriesMax + 1, 1)
  assert.throws(() => decodeSummary(huge), /summary of/)
  huge[0] = 2
  assert.throws(() => decodeRecords(huge), /missing/)
})

function readOrRefuse(work: () => unknown): void {
  try {
    work()
  } catch (thrown) {
    assert.instance(thrown, RecordError)
  }
}

sync.run()
