// Adds a disk with a log device, takes that device away, and corrupts an index page on it. The data
// of a volume must survive each.
import { readFileSync, renameSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../../src/disk/disk-view.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const MiB = 2 ** 20
const test = suite('log device')
const demo = new DemoCluster()
const api = (peer = 'p3') => apiOf(demo.peer(peer).server)
const pathOf = (name: string) => join(demo.peer('p3').dir, name)
const show = () => api().call('disk.show', { params: { id: added.id } })
const pieces = [0, 1, 2, 3, 4, 5, 6, 7].map(at => `-P ${at + 1} ${at * 4}M 256k`)
const verify = () => qemuIo(uri, ...pieces.map(piece => `read ${piece}`))
let uri = ''
let added: DiskView

function file(name: string, bytes: number, content = ''): string {
  writeFileSync(pathOf(name), content)
  truncateSync(pathOf(name), bytes)
  return pathOf(name)
}

async function check(): Promise<void> {
  await demo.json('p3', 'disk', 'scrub', `${added.id}`, '--wait')
}

before(test, async () => {
  await demo.up('--disk-size', '64MiB', '--no-volume')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

test('a log device that is missing, too small or not empty is refused', async () => {
  const add = (log: string) => {
    const body = { path: pathOf('hdd'), size: 128 * MiB, log, class: null, wipe: false }
    return api()
      .call('disk.add', { body })
      .then(String, (error: Error) => error.message)
  }
  assert.match(await add(pathOf('none')), 'does not exist')
  assert.match(await add(file('small', 4 * MiB)), /too small: this disk needs at least \d+MiB/)
  assert.match(await add(file('used', 32 * MiB, 'XFSB')), 'cannot be the log device: it holds XFS')
})

test('large writes go through the log device, and survive a crash', async () => {
  const flags = ['--size', '128MiB', '--class', 'hdd', '--log', file('ssd', 32 * MiB)]
  const old = (await api().call('disk.list')).find(disk => disk.peer === 'p3')!
  added = await demo.json('p3', 'disk', 'add', pathOf('hdd'), ...flags)
  const repeat = (log: string) =>
    demo.shoal('p3', 'disk', 'add', pathOf('hdd'), '--if-absent', '--log', pathOf(log))
  assert.equal(
    [(await repeat('ssd')).code, (await repeat('used')).stderr.includes('in: log')],
    [0, true],
  )
  await demo.json('p3', 'disk', 'drain', `${old.id}`)
  await createPolicy(api('p1'), 'three', { copies: 3, pg_count: 4 })
  await createVolume(api('p1'), 'v', 32 * MiB, 'three')
  uri = (await exportAt(api('p1'), 'v', { limitMs: hangGuardMs })).uri
  await qemuIo(uri, ...pieces.map(piece => `write ${piece}`))
  const { stats } = await demo.measuredDisk('p3', added.id)
  assert.equal([stats.log_device_bytes, stats.direct_bytes], [32 * MiB, 0])
  await demo.killAtOnce('p3')
  await demo.act('start', 'p3')
  await until('the replay', async () => (await show()).stats?.used_bytes === 2 * MiB)
  await check()
  await until('a checkpoint', async () => (await show()).stats!.index_bytes! > 0)
})

test('the store stays closed while its log device is missing', async () => {
  await demo.shutDown('p3')
  renameSync(pathOf('ssd'), pathOf('away'))
  await demo.act('start', 'p3')
  await until('the reason', async () =>
    /log device .* is missing/.test((await show()).reason ?? ''),
  )
  await verify()
  const wipe = { size: 128 * MiB, class: null, wipe: true }
  for (const paths of [{ path: pathOf('away') }, { path: pathOf('new'), log: pathOf('away') }]) {
    const adding = api().call('disk.add', { body: { ...wipe, ...paths } })
    assert.match(await adding.then(String, String), `is the log device of disk ${added.id}`)
  }
  renameSync(pathOf('away'), pathOf('ssd'))
  await until('the store', async () => (await show()).stats?.used_bytes === 2 * MiB)
})

test('a corrupt index page has its replica rebuilt', async () => {
  await demo.shutDown('p3')
  const log = readFileSync(pathOf('ssd'))
  const pages = []
  for (let at = 0; at < log.length; at += 4096)
    if (log.toString('latin1', at, at + 4) === 'SHIX') pages.push(at)
  assert.ok(pages.length > 0, 'the index is on the log device')
  for (const at of pages) log[at + 100]! ^= 1
  writeFileSync(pathOf('ssd'), log)
  await demo.act('start', 'p3')
  await until('the store', async () => (await show()).stats?.used_bytes !== undefined)
  await check()
  await demo.waitForEvent('index_page_lost')
  await until('the rebuild', async () => (await show()).stats!.lost_index_pages === 0)
  await demo.waitFor('full redundancy', ({ volumes }) => volumes.degraded + volumes.blocked === 0)
  await check()
  await verify()
})

test.run()
