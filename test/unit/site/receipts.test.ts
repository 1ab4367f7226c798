// Tests when an upload writes its receipts, and which of them the next attempt trusts.
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { DirectoryBucket } from '../../../src/services/buckets/bucket.ts'
import { Archive } from '../../../src/services/protection/backups/format/archive.ts'
import { Receipts } from '../../../src/services/protection/backups/writing/receipts.ts'

const test = suite('receipts of an upload')
const dir = mkdtempSync(join(tmpdir(), 'shoal-receipts-'))
test.after(() => rmSync(dir, { recursive: true }))

test('fast parts share a receipt, the first and slow ones do not wait, and a failed one gets none', async () => {
  let nowMs = 0
  const written: string[] = []
  const receipts = new Receipts({ monotonicMs: () => nowMs }, 1_000, async parts => {
    written.push(Object.keys(parts).join())
  })
  for (const [name, ms] of Object.entries({ a: 1, b: 400, c: 400, d: 400, e: 1_000, f: 1 })) {
    await receipts.record(name, 'digest', async () => {
      nowMs += ms
    })
    await receipts.record('failed', 'digest', () => Promise.reject()).catch(() => undefined)
  }
  assert.equal(written, ['a', 'b,c,d', 'e'])
})

test('a list of parts counts only for its snapshot, and only while it is unchanged', async () => {
  const bucket = new DirectoryBucket(dir)
  const { notes } = new Archive('t', bucket, Buffer.alloc(32, 7))
  const at = { volume: 'db', chain: 'chain', sequence: 0 }
  await notes.addReceipt(at, 'id', { b: '2', c: '3' })
  const [list] = await bucket.list('notes/')
  await notes.addReceipt(at, 'id', { a: '1' })
  assert.equal(await notes.receipts(at, 'id'), { a: '1', b: '2', c: '3' })
  assert.equal(await notes.receipts(at, 'other'), {})
  writeFileSync(join(dir, list!.key), JSON.stringify({ b: '2', c: '4' }))
  assert.equal(await notes.receipts(at, 'id'), { a: '1' })
  await notes.removeReceipts(at)
  assert.equal(await bucket.list('notes/'), [])
})

test.run()
