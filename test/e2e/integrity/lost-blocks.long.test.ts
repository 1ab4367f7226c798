// The last copy in sync has blocks that it cannot read any more. The others are filled from it all the same:
// these blocks alone are lost, and only until they are written.
import { randomBytes } from 'node:crypto'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Damage } from '../../../src/cluster/health/lost-blocks.ts'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { flipBits, spoilRoots } from '../../helpers/faults/disk-corruption.ts'

interface Disk {
  peer: string
  path: string
}

const limitMs = 120_000
const lost = suite('lost blocks')
const demo = new DemoCluster()
const data = ['--size=8M', '--bs=64k', '--iodepth=8']

before(lost, async () => {
  await demo.up()
  await fio({ uri: demo.uri, rw: 'write', more: data })
  await demo.folded()
})
lost.after(() => demo.down())

lost('copies are made of the last one, though it has bad blocks', async () => {
  const disks = await demo.json<Disk[]>('p1', 'disk', 'list')
  const pathOf = (peer: string) => disks.find(disk => disk.peer === peer)!.path
  for (const peer of ['p2', 'p3']) await demo.act('kill', peer)
  for (const peer of ['p2', 'p3']) spoilRoots(pathOf(peer))
  flipBits(pathOf('p1'), 100, 5)
  for (const peer of ['p2', 'p3']) await demo.act('start', peer)
  const isRefilled = async () => {
    const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
    const { degraded, blocked } = (await demo.status()).volumes
    const anew = events.filter(event => event.code === 'store_rebuilt').length
    return (anew === 2 && degraded + blocked === 0) || undefined
  }
  assert.ok(await poll(limitMs, 500, isRefilled), 'both are filled anew')
})

lost('what is lost is named, and ends when it is written', async () => {
  const [read] = await Promise.allSettled([fio({ uri: demo.uri, rw: 'read', more: data })])
  assert.is(read!.status, 'rejected')
  await demo.json('p1', 'volume', 'scrub', 'demo', '--wait')
  const lost = await damage()
  assert.ok(lost > 0)
  await fillEvents()
  assert.is(await damage(), lost, 'its events are gone')
  const { reasons } = await demo.status('p2')
  assert.ok(reasons.some(one => one.code === 'blocks_lost'))
  await demo.act('kill', 'p1')
  await demo.act('start', 'p1')
  await demo.waitFor('all copies', ({ volumes }) => volumes.degraded === 0, limitMs)
  assert.is(await damage(), lost, 'a restart mends nothing')
  await fio({ uri: demo.uri, rw: 'write', more: data })
  await fio({ uri: demo.uri, rw: 'read', more: data })
  const isOver = async () => (await damage()) === 0 || undefined
  assert.ok(await poll(limitMs, 500, isOver), 'nobody has to ask for a scrub')
  await demo.waitHealthy()
})

/** More than the cluster keeps. */
async function fillEvents(): Promise<void> {
  const clock = systemClock
  const socketPath = peerPaths(demo.peer('p1').dir).dataSocket
  const ignored = () => undefined
  const { client } = await DataClient.connect({
    socketPath,
    clock,
    onEvent: ignored,
    onClose: ignored,
  })
  const event = { type: 'record_event', severity: 'info', code: 'test', subject: '' } as const
  for (let told = 0; told < 1_100; told += 20) {
    const ids = Array.from({ length: 20 }, () => randomBytes(16).toString('hex'))
    const propose = (proposal_id: string) =>
      client.request('propose', { command: { ...event, message: 'one of many' }, proposal_id })
    await Promise.all(ids.map(propose))
  }
  client.close()
}

async function damage(): Promise<number> {
  const { ranges } = await demo.json<Damage>('p1', 'volume', 'show', 'demo', '--damage')
  return ranges.reduce((sum, range) => sum + range.length, 0)
}

lost.run()
