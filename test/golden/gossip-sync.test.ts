// Checks the encoding of the two messages of a gossip sync (docs/internals/formats/gossip.md,
// section 4).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  decodeRecords,
  decodeSummary,
  encodeRecords,
  encodeSummary,
} from '../../src/gossip/anti-entropy/sync-codec.ts'
import type { SummaryEntry } from '../../src/gossip/records/record-store.ts'
import { checkGolden, readGolden } from './golden.ts'

const sync = suite('golden: gossip sync')

const entries: SummaryEntry[] = [
  { kind: 'map', peer: 1, incarnation: 1_700_000_000_000, sequence: 5 },
  { kind: 'digest', peer: 2, incarnation: 1_700_000_000_001, sequence: 77 },
  { kind: 'event', peer: 3, incarnation: 1_700_000_000_002, sequence: 1 },
]
const records = [Buffer.from('a record'), Buffer.from('another')]

sync('encodes a summary and the missing records', () => {
  const hex = (bytes: Uint8Array) => Buffer.from(bytes).toString('hex')
  const summary = hex(encodeSummary(entries))
  checkGolden('gossip-sync.txt', `summary ${summary}\nrecords ${hex(encodeRecords(records))}\n`)
  const lines = readGolden('gossip-sync.txt').trimEnd().split('\n')
  const [first, second] = lines.map(line => Buffer.from(line.split(' ')[1]!, 'hex'))
  assert.equal(decodeSummary(first!), entries)
  assert.equal(
    decodeRecords(second!).map(record => Buffer.from(record).toString()),
    ['a record', 'another'],
  )
})

sync.run()
