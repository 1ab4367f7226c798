// Disks are enlarged while they serve: a file, and a loop device.
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Forecast } from '../../../src/cli/format/placement.ts'
import type { DiskView } from '../../../src/disk/disk-view.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { LoopDevices } from '../../helpers/faults/loop-devices.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a loop device')
const mib = 2 ** 20
const test = suite('disk resize')
const demo = new DemoCluster()
const loops = new LoopDevices()
const image = join(demo.dir, 'image')
let uri = ''
let disk: DiskView
before(test, async () => {
  await demo.up('--peers', '2', '--disk-size', '64MiB', '--no-volume')
  await tool('fallocate', '-l', '64M', image)
  disk = await demo.json('p1', 'disk', 'add', loops.attach(image), '--class', 'hdd')
  await demo.json('p1', 'policy', 'create', 'one', '--replicas', '1', '--class', 'hdd')
  await demo.json('p1', 'volume', 'create', 'v', '--size', '256MiB', '--policy', 'one')
  uri = (await demo.json<{ uri: string }>('p1', 'export', 'create', 'v')).uri
})
test.after(async () => {
  loops.release()
  await demo.down()
})

const io = (command: string) => tool('qemu-io', '-f', 'raw', '-c', command, uri)
const notice = ({ reasons }: StatusResult) => reasons.find(one => one.code === 'disk_enlarged')
const resize = (id: number, ...flags: string[]) =>
  demo.shoal('p1', 'disk', 'resize', String(id), ...flags)

test('every peer notices an enlarged device, and it grows under load', async () => {
  await io('write -P 1 0 40M')
  assert.match((await resize(disk.id)).stdout, 'already uses all')
  await tool('fallocate', '-l', '128M', image)
  await tool('losetup', '-c', disk.path)
  const status = await demo.waitFor('a notice', found => !!notice(found), undefined, 'p2')
  assert.is(notice(status)!.next, `on p1: shoal disk resize ${disk.id}`)
  assert.match((await demo.shoal('p2', 'disk', 'resize', `${disk.id}`)).stderr, 'on p1')
  assert.match((await resize(disk.id, '--size', '1GiB')).stderr, 'is not a file')
  const plan = await demo.json<Forecast>('p1', 'disk', 'resize', `${disk.id}`, '--dry-run')
  const predicted = plan.effects.find(one => one.policy === 'one')!.after.available!
  const job = ['--offset=200M', '--size=4M', '--bs=16k', '--rate_iops=100']
  const load = fio({ uri, rw: 'randwrite', more: job })
  assert.match((await resize(disk.id)).stdout, 'grew from 64MiB to 128MiB')
  await load
  await demo.waitFor('no notice', found => !notice(found), undefined, 'p2')
  await until('the space of the dry run, less that of the load', async () => {
    const shown = await apiOf(demo.peer('p1').server).call('policy.show', {
      params: { name: 'one' },
    })
    return Math.abs(shown.capacity.available! + 4 * mib - predicted) < 0.05 * predicted
  })
  await io('write -P 2 40M 50M')
})

test('the new size and the data in the new space survive a crash', async () => {
  await demo.act('kill', 'p1')
  await demo.act('start', 'p1')
  await demo.waitHealthy()
  assert.is((await demo.json<DiskView>('p2', 'disk', 'show', `${disk.id}`)).size, 128 * mib)
  await io('read -P 1 0 40M')
  await io('read -P 2 40M 50M')
  const args = ['disk', 'scrub', `${disk.id}`, '--wait']
  const { result } = await demo.json<{ result: { bad: number; metadata: number } }>('p1', ...args)
  assert.equal([result.bad, result.metadata], [0, 0])
})

test('a file is extended and allocated, but never shrinks or exceeds its limit', async () => {
  const disks = await demo.json<DiskView[]>('p1', 'disk', 'list')
  const { id, path } = disks.find(one => one.peer === 'p1' && one.id !== disk.id)!
  assert.match((await resize(id, '--size', '32MiB')).stderr, 'cannot shrink')
  assert.match((await resize(id, '--size', '1TiB')).stderr, 'can grow to at most')
  assert.match((await resize(id, '--size', '96MiB')).stdout, 'to 96MiB')
  await tool('truncate', '-s', '128M', path)
  assert.match((await resize(id)).stdout, 'from 96MiB to 128MiB')
  assert.ok(statSync(path).blocks * 512 >= 128 * mib)
})

test.run()
