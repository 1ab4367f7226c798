// Tests the encoding, verification and deduplication of gossip records.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Clock, systemClock } from '../../../src/common/clock.ts'
import { type DiskHealth, unknownHealth } from '../../../src/common/disk-health.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { recordBytesMax } from '../../../src/gossip/limits.ts'
import { signerOf, verifierOf } from '../../../src/gossip/membership/keys.ts'
import { MemberTable } from '../../../src/gossip/membership/member-table.ts'
import { RecordExchange } from '../../../src/gossip/record-exchange.ts'
import { RecordError, type RecordErrorCode } from '../../../src/gossip/records/errors.ts'
import { decodeRecord, encodeRecord } from '../../../src/gossip/records/record-codec.ts'
import { everyOrigin } from '../../../src/gossip/records/record-store.ts'
import type { Body, DigestBody, GossipRecord } from '../../../src/gossip/records/types.ts'
import { checkGolden } from '../../golden/golden.ts'
import { clusterId, digestOf, eventOf, identityOf } from './fixtures.ts'

const records = suite('gossip records')
const origin = { peer: 1, incarnation: 1_700_000_000_000, sequence: 5 }
const sign = signerOf(identityOf(1).seed)
const verifiers = new Map([1, 2].map(peer => [peer, verifierOf(identityOf(peer).publicKey)]))
const verifierOfPeer = (peer: number) => verifiers.get(peer)

const bodies: Body[] = [
  { kind: 'map', map_epoch: 9 },
  digestOf(77, { state: 'leaving' }),
  digestOf(0, { disks: [], scrubs: [{ disk: 7, order: 0, done: 0, total: 1, eta_s: null }] }),
  { ...eventOf('Grüße 🐟'), severity: 'error' },
]

function errorCodeOf(work: () => unknown): RecordErrorCode | 'none' {
  try {
    work()
    return 'none'
  } catch (thrown) {
    if (thrown instanceof RecordError) return thrown.code
    throw thrown
  }
}

const decode = (bytes: Uint8Array) => decodeRecord(clusterId, bytes, verifierOfPeer)

records('records round-trip, and their encoding is deterministic', () => {
  for (const body of bodies) {
    const bytes = encodeRecord(clusterId, origin, body, sign)
    assert.equal(decode(bytes), { origin, body })
    assert.equal(encodeRecord(clusterId, origin, body, sign), bytes)
  }
})

records('the encoding matches the golden file', () => {
  const lines = bodies.map(body => {
    const bytes = encodeRecord(clusterId, origin, body, sign)
    return `${body.kind} ${Buffer.from(bytes).toString('hex')}\n`
  })
  checkGolden('gossip-records.txt', lines.join(''))
})

records('a digest carries as many failing tasks as fit', () => {
  const failure = { task: 'reconcile the cluster', message: 'x'.repeat(255) }
  const sent = (failures: (typeof failure)[]) =>
    decode(encodeRecord(clusterId, origin, digestOf(1, { failures }), sign)).body as DigestBody
  assert.equal(sent([failure]), digestOf(1, { failures: [failure] }))
  assert.is(sent(Array(100).fill(failure)).failures!.length, 50)
})

records('a digest carries as many findings as fit, the errors first', () => {
  const sent = (more: Partial<DigestBody>) =>
    decode(encodeRecord(clusterId, origin, digestOf(1, more), sign)).body as DigestBody
  const error = { health: 'error', code: 'mount_missing', message: 'm', next: 'n' } as const
  const cache_failure = { path: '/dev/sdc', reason: 'EIO' }
  for (const more of [{ findings: [error] }, { findings: [error], cache_failure }])
    assert.equal(sent(more), digestOf(1, more))
  const long = { ...error, health: 'warn', message: 'x'.repeat(2_000), next: 'y'.repeat(2_000) }
  const { findings } = sent({ findings: [...Array(20).fill(long), error] })
  assert.equal([findings!.length, findings![0]], [8, error])
})

records('a digest carries as many fills as fit, the fullest first', () => {
  const sent = (more: Partial<DigestBody>) =>
    decode(encodeRecord(clusterId, origin, digestOf(1, more), sign)).body as DigestBody
  const fills = (count: number): DigestBody['fills'] =>
    Array.from({ length: count }, (_, id) => [id, { space_percent: id % 101, inode_percent: 7 }])
  assert.equal(sent({ fills: fills(1) }), digestOf(1, { fills: fills(1) }))
  const fitting = sent({ fills: fills(5_000) }).fills!
  assert.ok(fitting.length > 1_000 && fitting.length < 5_000)
  assert.is(fitting[0]![1].space_percent, 100)
})

records('a digest that lacks any of its fields is rejected', () => {
  const bytes = encodeRecord(clusterId, origin, bodies[1]!, sign)
  const body = bytes.subarray(48, bytes.length - 64)
  for (let size = 0; size < body.length; size++)
    assert.is(
      errorCodeOf(() => decode(signedWith(2, body.subarray(0, size)))),
      'truncated',
    )
})

records('strings are truncated at a character boundary, and lists at their limit', () => {
  const long = { ...eventOf('🐟'.repeat(300)), code: 'c'.repeat(100) }
  const { body } = decode(encodeRecord(clusterId, origin, long, sign))
  assert.equal(body, { ...long, message: '🐟'.repeat(256), code: 'c'.repeat(64) })
  const disk = {
    id: 1,
    size_bytes: 2,
    used_bytes: 1,
    free_bytes: 1,
    state: 's'.repeat(40),
    write_us: 1,
    full: 'no' as const,
  }
  const scrub = { disk: 1, order: 0, done: 1, total: 2, eta_s: 1 }
  const scrubs = Array.from({ length: 100 }, () => scrub)
  const decodedCounts = (digest: DigestBody) => {
    const bytes = encodeRecord(clusterId, origin, digest, sign)
    assert.ok(bytes.length <= recordBytesMax)
    const { body } = decode(bytes)
    assert.ok(body.kind === 'digest')
    return [body.disks.length, body.scrubs.length]
  }
  const disks = Array.from({ length: 400 }, () => disk)
  assert.equal(
    decodedCounts(digestOf(1, { disks, scrubs })),
    [256, 3],
    'only as many scrubs as fit',
  )
  const open = disks.map(one => ({ ...one, state: 'open' }))
  assert.equal(decodedCounts(digestOf(1, { disks: open, scrubs })), [256, 64])
})

records('a digest carries the health of its disks, the worst first', () => {
  const health: [number, DiskHealth][] = [
    [1, { ...unknownHealth, verdict: 'ok', wear_percent: 0, temperature_celsius: 41 }],
    [2, { ...unknownHealth, verdict: 'failing', spare_percent: 3, media_errors: 7 }],
  ]
  const { body } = decode(encodeRecord(clusterId, origin, digestOf(1, { health }), sign))
  assert.equal(body, digestOf(1, { health: health.toReversed() }))
})

records('any flipped bit, missing byte or added byte is rejected', () => {
  const bytes = encodeRecord(clusterId, origin, bodies[1]!, sign)
  for (let bit = 0; bit < bytes.length * 8; bit++) {
    const changed = Uint8Array.from(bytes)
    changed[bit >> 3]! ^= 1 << (bit & 7)
    assert.is.not(
      errorCodeOf(() => decode(changed)),
      'none',
      `bit ${bit}`,
    )
  }
  for (let size = 0; size < bytes.length; size++)
    assert.is.not(
      errorCodeOf(() => decode(bytes.subarray(0, size))),
      'none',
    )
  assert.is(
    errorCodeOf(() => decode(Buffer.concat([bytes, Buffer.from([0])]))),
    'truncated',
  )
})

records('forged, foreign, future and oversized records have distinct error codes', () => {
  const body = bodies[0]!
  const of = (peer: number, by: number, cluster = clusterId) =>
    errorCodeOf(() =>
      decode(encodeRecord(cluster, { ...origin, peer }, body, signerOf(identityOf(by).seed))),
    )
  assert.is(of(2, 2), 'none')
  assert.is(of(2, 1), 'bad_signature')
  assert.is(of(3, 3), 'not_a_member')
  assert.is(of(1, 1, 'ab'.repeat(16)), 'wrong_cluster')
  assert.is(
    errorCodeOf(() => decode(new Uint8Array(recordBytesMax + 1))),
    'too_long',
  )
  const later = Uint8Array.from(encodeRecord(clusterId, origin, body, sign))
  later[4] = 2
  assert.is(
    errorCodeOf(() => decode(later)),
    'later_format',
  )
})

/** Returns a validly signed record with an arbitrary body, as a faulty or hostile member could. */
function signedWith(kind: number, body: Uint8Array): Uint8Array {
  const template = encodeRecord(clusterId, origin, { kind: 'map', map_epoch: 1 }, sign)
  const head = Buffer.from(template.subarray(0, 48))
  head[5] = kind
  head.writeUInt16LE(body.length, 6)
  const signed = Buffer.concat([head, body])
  return Buffer.concat([signed, sign(Buffer.concat([Buffer.from('shoal gossip 1\0'), signed]))])
}

records('appended fields are skipped, and an unknown kind is reported', () => {
  const epoch = Buffer.alloc(8)
  epoch.writeUInt32LE(9)
  const found = decode(signedWith(1, Buffer.concat([epoch, Buffer.from('more')])))
  assert.equal(found.body, { kind: 'map', map_epoch: 9 })
  assert.is(
    errorCodeOf(() => decode(signedWith(4, epoch))),
    'unknown_kind',
  )
})

records('a signed but corrupt body either decodes or raises RecordError', () => {
  const random = seededRandom(7)
  let refused = 0
  for (let round = 0; round < 1500; round++) {
    const body = bodies[round % bodies.length]!
    const bytes = encodeRecord(clusterId, origin, body, sign)
    const inner = Buffer.from(bytes.subarray(48, bytes.length - 64))
    for (let count = 1 + Math.floor(random.fraction() * 3); count > 0; count--)
      inner[Math.floor(random.fraction() * inner.length)] = Math.floor(random.fraction() * 256)
    const cut = inner.subarray(0, Math.ceil(random.fraction() * inner.length * 1.5))
    if (errorCodeOf(() => decode(signedWith(bytes[5]!, cut))) !== 'none') refused++
  }
  assert.ok(refused > 300 && refused < 1500, `${refused}`)
})

function exchangeOf(self: number, clock: Clock = systemClock) {
  const members = new MemberTable()
  const list = [1, 2].map(peer => ({
    peer,
    publicKey: Buffer.from(identityOf(peer).publicKey).toString('hex'),
    addresses: [],
  }))
  members.replace(list)
  const delivered: GossipRecord[] = []
  const errors: string[] = []
  const superseded = { count: 0 }
  const found = new RecordExchange({
    ...{ clusterId, self, members, clock, sign: signerOf(identityOf(self).seed) },
    onRecord: record => delivered.push(record),
    onSuperseded: () => superseded.count++,
    onError: error => errors.push(error.code),
  })
  return {
    records: found,
    members,
    delivered,
    errors,
    superseded,
    peerId: (peer: number) => members.peerIdOf(peer)!,
  }
}

records('each record is delivered once, and never after a newer one', () => {
  const { records: here, delivered, errors, peerId } = exchangeOf(2)
  const digestAt = (sequence: number, incarnation = origin.incarnation) =>
    encodeRecord(clusterId, { peer: 1, incarnation, sequence }, digestOf(sequence), sign)
  assert.is(here.receive(digestAt(5), peerId(1)), 'accept')
  assert.is(here.receive(digestAt(5), peerId(1)), 'ignore')
  assert.is(here.receive(digestAt(4), peerId(1)), 'ignore')
  assert.is(here.receive(digestAt(1, origin.incarnation + 1), peerId(1)), 'accept')
  assert.is(here.receive(digestAt(6), peerId(1)), 'ignore')
  here.receiveAll([digestAt(7), digestAt(2, origin.incarnation + 1)])
  assert.equal(
    delivered.map(({ body }) => (body.kind === 'digest' ? body.sent_at_ms : 0)),
    [5, 1, 2],
  )
  assert.equal(errors, [])
})

records('a forged record is rejected, and a forwarded one is accepted', () => {
  const { records: here, delivered, errors, peerId } = exchangeOf(2)
  const forged = encodeRecord(clusterId, origin, bodies[0]!, signerOf(identityOf(2).seed))
  assert.is(here.receive(forged, peerId(2)), 'reject')
  assert.is(here.receive(Buffer.from('hello'), peerId(1)), 'reject')
  assert.equal(errors, ['bad_signature', 'not_a_record'])
  assert.is(delivered.length, 0)
  const theirs = encodeRecord(clusterId, origin, bodies[0]!, sign)
  assert.is(here.receive(theirs, peerId(2)), 'accept')
  assert.is(delivered.length, 1)
})

records('a peer whose clock was set back recovers after a sync', () => {
  const before = exchangeOf(1, { ...systemClock, nowMs: () => 5_000 })
  const old = before.records.create(digestOf(1))
  const other = exchangeOf(2)
  other.records.receiveAll([old])
  const after = exchangeOf(1, { ...systemClock, nowMs: () => 3_000 })
  // Its first record after the restart looks older than the one that the other peer has.
  other.records.receiveAll([after.records.create(digestOf(2))])
  assert.is(other.delivered.length, 1)
  after.records.receiveAll(other.records.missing(after.records.summary(everyOrigin), everyOrigin))
  assert.is(after.superseded.count, 1, 'the peer must publish its digest again')
  other.records.receiveAll([after.records.create(digestOf(3))])
  assert.is(other.delivered.length, 2)
})

records.run()
