// Checks the encoding of a heartbeat, and of the fingerprints of a sync
// (docs/internals/formats/gossip.md, sections 4 and 5).
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { encodeFingerprints } from '../../src/gossip/anti-entropy/sync-codec.ts'
import {
  ageRunsOf,
  decodeHeartbeat,
  encodeHeartbeat,
} from '../../src/gossip/records/heartbeat-codec.ts'
import { RecordStore } from '../../src/gossip/records/record-store.ts'
import { checkGolden, readGolden } from './golden.ts'

const test = suite('golden: gossip heartbeat')
const headerBytes = 9
const hex = (bytes: Uint8Array) => Buffer.from(bytes).toString('hex')

function fingerprints(): Uint8Array {
  const store = new RecordStore()
  for (const peer of [1, 2, 65]) {
    const bytes = Uint8Array.from({ length: 120 }, (_, at) => at * peer)
    const origin = { peer, incarnation: 1, sequence: 1 }
    store.offer({ origin, body: { kind: 'digest' }, bytes })
  }
  return encodeFingerprints(store.fingerprints())
}

test('encodes a heartbeat and fingerprints', () => {
  const runs = ageRunsOf([1, 2, 3, 9], peer => 10 * peer)
  const message = encodeHeartbeat({ probed: [2, 9], runs }, '0123456789abcdef')
  // The file has the body before compression, whose result depends on the version of zlib.
  const lines = [
    `header ${hex(message.subarray(0, headerBytes))}`,
    `body ${hex(inflateRawSync(message.subarray(headerBytes)))}`,
    `fingerprints ${hex(fingerprints())}`,
  ]
  checkGolden('gossip-heartbeat.txt', `${lines.join('\n')}\n`)
  const [header, body] = readGolden('gossip-heartbeat.txt')
    .split('\n', 2)
    .map(line => Buffer.from(line.split(' ')[1]!, 'hex'))
  const decoded = decodeHeartbeat(Buffer.concat([header!, deflateRawSync(body!)]))
  assert.equal(decoded.probed, [2, 9])
  assert.equal(
    decoded.runs.map(({ first, ages }) => `${first}: ${ages.join()}`),
    ['1: 10,20,30', '9: 90'],
  )
})

test.run()
