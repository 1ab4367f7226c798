// Tests the documents of the cluster state through the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Collection } from '../../../src/data/documents.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('documents')
const counters = new Collection<number>('counter')
const notes = new Collection<string>('note')
let fixture: ApiFixture

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'db')] }
    data.selfId = 1
  })
})
test.after.each(() => fixture.close())

test('concurrent updates are all applied, and a repeated one changes nothing', async () => {
  const { cluster } = fixture
  await Promise.all(
    [1, 2, 4].map(step => cluster.change(counters.edit('a', (old = 0) => old + step))),
  )
  assert.is(await cluster.change(counters.edit('a', () => 7)), null)
  assert.ok(await cluster.change(notes.edit('a', () => 'text')))
  assert.equal([...counters.all(await cluster.state())], [['a', 7]])
  assert.ok(await cluster.change(counters.edit('a', () => undefined)))
  assert.is(counters.get(await cluster.state(), 'a'), undefined)
})

test('a transaction with a refused write changes no document', async () => {
  const { cluster } = fixture
  for (const [text, volume, code] of [
    ['x'.repeat(70_000), 1, 'conflict'],
    ['of a missing volume', 9, 'not_found'],
  ] as const) {
    const both = cluster.change(state => [
      counters.write(state, 'a', 1),
      notes.write(state, 'b', text, volume),
    ])
    assert.is(await both.catch(thrown => thrown.code), code)
    assert.equal((await cluster.state()).documents, [])
  }
})

test.run()
