// Reinstalls a peer and moves a disk to another one, under a verified load. The disks keep their data,
// including that of a volume with one replica, and a former owner that returns leaves them alone.
import { cpSync, mkdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import type { PeerRecord } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('moved disks')
const demo = new DemoCluster()
const drives = join(demo.dir, 'drives')
let single = ''

const api = () => apiOf(demo.peer('p1').server)
const disksOf = async (peer: string) =>
  (await api().call('disk.list')).filter(disk => disk.peer === peer)

async function qemuIo(uri: string, command: string): Promise<void> {
  assert.not.match(await tool('qemu-io', '-f', 'raw', '-c', command, uri), /failed/)
}

/** Runs `action` while the volume `demo` is written and verified again and again. */
async function underLoad(action: () => Promise<void>): Promise<void> {
  let isDone = false
  const load = async () => {
    const more = ['--bs=16k', '--size=4M', '--iodepth=4', '--rate_iops=200']
    while (!isDone) await fio({ uri: demo.uri, rw: 'randwrite', more })
  }
  await Promise.all([load(), action().finally(() => (isDone = true))])
}

const untilDown = (name: string) =>
  until(`${name} to be down`, async () => {
    const { peers } = (await api().call('cluster.map')) as { peers: PeerRecord[] }
    return peers.some(one => one.name === name && one.state === 'down')
  })

before(test, async () => {
  await demo.up('--disk-size', '256MiB')
  mkdirSync(drives)
  await demo.json('p1', 'key', 'create', '--recovery-file', join(demo.dir, 'recovery'))
  const [disk, log] = [join(drives, 'sealed'), join(drives, 'log')]
  await tool('truncate', '-s', '64M', log)
  await demo.json('p3', 'disk', 'add', disk, '--size', '256MiB', '--encrypt', '--log', log)
  await demo.json('p1', 'policy', 'create', 'single', '--replicas', '1')
  await demo.json('p1', 'volume', 'create', 'single', '--size', '128MiB', '--policy', 'single')
  await demo.waitHealthy()
  single = (await demo.json<{ uri: string }>('p1', 'export', 'create', 'single', '--nbd')).uri
  await qemuIo(single, 'write -P 0x51 0 128M')
})
test.after(() => demo.down())

test('a disk that its peer serves is not adopted, nor is the name of that peer', async () => {
  const copy = join(drives, 'copy')
  cpSync((await disksOf('p3'))[0]!.path, copy)
  const refused = await demo.shoal('p2', 'disk', 'add', copy, '--existing', '--confirm', 'p3')
  assert.match(refused.stderr, /in use by peer p3/)
  rmSync(copy)
  assert.match((await demo.shoal('p1', 'cluster', 'token', '--replace', 'p3')).stderr, /is running/)
})

test('a former owner that returns with a copy of the disk closes it', () =>
  underLoad(async () => {
    const [disk] = await disksOf('p2')
    const moved = join(drives, 'of-p2')
    await demo.act('kill', 'p2')
    cpSync(disk!.path, moved)
    await untilDown('p2')
    assert.match(
      (await demo.shoal('p1', 'disk', 'add', moved, '--existing')).stderr,
      /--confirm p2/,
    )
    await demo.json('p1', 'disk', 'add', moved, '--existing', '--confirm', 'p2')
    await demo.act('start', 'p2')
    await qemuIo(single, 'read -P 0x51 0 128M')
    const onP2 = () => apiOf(demo.peer('p2').server).call('disk.show', { params: { id: disk!.id } })
    await until('p2 to know the new owner', async () => (await onP2()).peer === 'p1')
    await demo.json('p2', 'disk', 'add', join(drives, 'new'), '--size', '256MiB')
    await demo.waitHealthy()
  }))

test('a reinstalled machine keeps its name and its disks', () =>
  underLoad(async () => {
    const disks = await disksOf('p3')
    await demo.act('kill', 'p3')
    const paths = disks.map(({ id }) => join(drives, `disk-${id}`))
    for (const [index, { path }] of disks.entries()) renameSync(path, paths[index]!)
    await untilDown('p3')
    const { token } = await demo.json<{ token: string }>(
      'p1',
      'cluster',
      'token',
      '--replace',
      'p3',
    )
    const { dir } = await demo.startNonMember('p3', 'reinstalled')
    const env = { SHOAL_SERVER: `unix:${peerPaths(dir).apiSocket}` }
    for (const args of [
      ['cluster', 'join', token],
      ...paths.map(path => ['disk', 'add', path, '--existing', '--confirm', 'p3.lost']),
    ]) {
      const ran = await runShoal(args, { env })
      assert.is(ran.code, 0, ran.stderr)
    }
    await qemuIo(single, 'read -P 0x51 0 128M')
    await demo.json('p1', 'peer', 'remove', 'p3.lost', '--confirm', 'p3.lost')
    await demo.waitHealthy()
    assert.equal(
      (await disksOf('p3')).map(({ id }) => id),
      disks.map(({ id }) => id),
    )
    const codes = (await api().call('event.list')).map(event => event.code)
    assert.not.ok(codes.includes('store_unfit') || codes.includes('store_rebuilt'), String(codes))
  }))

test.run()
