// Tests that a row whose shards do not fit together, with no way to tell which is wrong, is never read
// (docs/internals/protocol.md, rule 63).
import { setTimeout } from 'node:timers/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import type { StatusResult } from '../../helpers/cluster/demo-cluster.ts'
import { ScrubbedCluster } from '../../helpers/cluster/scrubbed-cluster.ts'
import { cellsOf, changeUndetectably } from '../../helpers/faults/disk-corruption.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('disputed blocks')
const demo = new ScrubbedCluster()
const api = () => apiOf(demo.peer('p1').server)
const finding = ({ reasons }: StatusResult) => reasons.find(one => one.code === 'replicas_differ')
const disputed = async () =>
  (await api().call('volume.damage', { params: { name: 'db' } })).disputed
const blockOf = (byte: number) => Buffer.alloc(4096, byte)
let uri: string

async function withClient<T>(use: (client: NbdSocket) => Promise<T>): Promise<T> {
  const client = (await poll(
    hangGuardMs,
    100,
    async () => (await NbdSocket.open(uri)) ?? undefined,
  ))!
  try {
    return await use(client)
  } finally {
    client.close()
  }
}

/** Returns the first byte of each of the first four blocks, or null where the read fails. */
function firstBytes(): Promise<(number | null)[]> {
  return withClient(async client => {
    const outcomes = await Promise.all([0, 1, 2, 3].map(block => client.read(block)))
    return outcomes.map(outcome => {
      assert.is.not(outcome, 'gone')
      return outcome !== 'gone' && outcome.errno === 0 ? outcome.data![0]! : null
    })
  })
}

before(test, async () => {
  await demo.up('--disk-size', '128MiB')
  await demo.json('p1', 'policy', 'create', 'ec', '--ec', '2+1')
  await createVolume(api(), 'db', 2 ** 20, 'ec')
  uri = (await api().call('export.create', { body: { volume: 'db', kind: 'nbd' } })).uri
  await withClient(client => client.write(0, Buffer.concat([1, 2, 0x54, 0x58].map(blockOf))))
  const disks = await api().call('disk.list')
  await demo.waitForFold()
  const bad = disks.find(disk => cellsOf(disk.path, 0x54).length > 0)!
  // A running store may still have the shard in memory.
  await demo.act('stop', bad.peer)
  for (const cell of cellsOf(bad.path, 0x54)) changeUndetectably(bad.path, cell)
  await demo.act('start', bad.peer)
  await demo.waitHealthy()
})
test.after(() => demo.down())

test('after a scrub, the reads of that row fail and the status says so', async () => {
  assert.equal(await firstBytes(), [1, 2, 0x54 ^ 0x5f, 0x58], 'no checksum shows the change')
  await demo.shoal('p1', 'volume', 'scrub', 'db', '--wait')
  await demo.waitFor('the error', status => finding(status) !== undefined)
  assert.equal(await disputed(), [{ offset: 8192, length: 8192 }])
  await until('every member to know', async () => (await firstBytes())[2] === null)
  assert.equal(await firstBytes(), [1, 2, null, null])
})

test('they fail after a restart of each peer, and through a snapshot', async () => {
  for (const peer of ['p1', 'p2', 'p3']) {
    await demo.act('stop', peer)
    await demo.act('start', peer)
    await demo.waitFor('the resync', status => status.volumes.degraded === 0)
  }
  assert.equal(await firstBytes(), [1, 2, null, null])
  await demo.json('p1', 'snapshot', 'create', 'db@before')
  assert.equal(await firstBytes(), [1, 2, null, null])
})

test('the flatten of a clone waits for them, and does not give them up', async () => {
  await demo.json('p1', 'volume', 'clone', 'db@before', 'copy')
  await demo.json('p1', 'volume', 'flatten', 'copy')
  const isWaiting = async () =>
    (await api().call('task.list')).some(one => one.message?.includes('no longer differ'))
  await until('the flatten to wait', isWaiting)
  // A sweep gives up a corrupt block after ten seconds.
  await setTimeout(15_000)
  assert.ok(await isWaiting())
  await demo.json('p1', 'volume', 'delete', 'copy', '--purge', '--confirm', 'copy')
})

test('a write makes them readable, and the error ends with the last snapshot that has them', async () => {
  const written = await withClient(client => client.write(2, Buffer.concat([3, 4].map(blockOf))))
  assert.equal(written, { errno: 0, data: null })
  assert.equal(await firstBytes(), [1, 2, 3, 4])
  assert.is((await disputed()).length, 1)
  await demo.json('p1', 'snapshot', 'delete', 'db@before', '--confirm', 'db@before')
  await demo.waitFor('the end of the error', status => finding(status) === undefined)
  assert.equal(await firstBytes(), [1, 2, 3, 4])
})

test.run()
