// Corrupts an index page of the only replica, and follows the advice of `shoal status`: the readable
// blocks are copied out, the other volume of that PG gets a second replica, and no space is left behind.
import { readFileSync, writeFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('lost index page')
const demo = new DemoCluster()
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const open = (volume: string) => exportAt(api(), volume, { limitMs: hangGuardMs })
const isReported = ({ reasons }: StatusResult) => reasons.some(r => r.code === 'index_page_lost')

before(test, async () => {
  await demo.up('--disk-size', '128MiB', '--no-volume')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('the last replica is a source again once the damaged volume is purged', async () => {
  await createPolicy(api(), 'one', { copies: 1, pg_count: 1 })
  await createVolume(api(), 'hit', 32 * 2 ** 20, 'one')
  await createVolume(api(), 'spared', 32 * 2 ** 20, 'one')
  const [hit, spared] = [await open('hit'), await open('spared')]
  await qemuIo(hit.uri, 'write -P 1 0 32M')
  await qemuIo(spared.uri, 'write -P 2 0 1M')
  const { id, peer, path } = (await api().call('disk.list')).find(disk => disk.only_copies > 0)!
  const stats = async () => (await api(peer).call('disk.show', { params: { id } })).stats
  await demo.waitForFold(peer)
  await demo.json(peer, 'disk', 'scrub', `${id}`, '--wait')
  await until('a checkpoint', async () => ((await stats())?.checkpoints ?? 0) > 0)

  await demo.act('stop', peer)
  const disk = readFileSync(path)
  const pages = []
  for (let at = 0; at < disk.length; at += 4096)
    if (disk.toString('latin1', at, at + 4) === 'SHIX') pages.push(at)
  assert.ok(pages.length > 2, 'the first page holds only the first volume')
  disk[pages[0]! + 100]! ^= 1
  writeFileSync(path, disk, { flag: 'r+' })
  await demo.act('start', peer)
  await until('the store', async () => (await stats())?.used_bytes !== undefined)
  await demo.shoal(peer, 'disk', 'scrub', `${id}`, '--wait')
  await demo.waitFor('the warning', isReported, hangGuardMs, peer === 'p1' ? 'p2' : 'p1')
  await demo.waitForEvent('index_page_lost')
  const events = await api().call('event.list')
  assert.match(events.find(event => event.code === 'index_page_lost')!.message, '(volumes: hit)')
  await qemuIo(hit.uri, 'read -P 1 16M 16M')
  assert.instance(await qemuIo(hit.uri, 'read 0 4k').catch(error => error), Error)

  await createVolume(api(), 'copy', 32 * 2 ** 20)
  const copy = await open('copy')
  const salvage = ['--salvage', '-n', '-f', 'raw', '-O', 'raw', hit.uri, copy.uri]
  await tool('qemu-img', 'convert', '-q', ...salvage)
  await qemuIo(copy.uri, 'read -P 0 0 4k', 'read -P 1 16M 16M')
  await api().call('export.delete', { params: { id: copy.id }, query: { force: true } })
  await api().call('volume.delete', { params: { name: 'copy' }, query: { purge: true } })

  await demo.json('p1', 'policy', 'set', 'one', '--replicas', '2')
  await api().call('export.delete', { params: { id: hit.id }, query: { force: true } })
  await api().call('volume.delete', { params: { name: 'hit' }, query: { purge: true } })
  await demo.waitFor('two replicas', status => !isReported(status) && status.volumes.degraded === 0)
  await until('the copy', async () => (await api().call('disk.list')).every(d => !d.only_copies))
  await qemuIo(spared.uri, 'read -P 2 0 1M')
  await until('the cells of the lost page', async () => (await stats())?.used_bytes === 2 ** 20)
})

test.run()
