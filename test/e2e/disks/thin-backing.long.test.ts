// The file system beneath a disk is too small for it, or runs out of space later.
import { rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../../src/disk/disk-view.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { LoopDevices } from '../../helpers/faults/loop-devices.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('a file system on a loop device')
const mib = 2 ** 20
const test = suite('thin backing storage')
const demo = new DemoCluster()
const loops = new LoopDevices()
const mount = join(demo.dir, 'small')
const [path, ballast] = [join(mount, 'disk'), join(mount, 'ballast')]
before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '128MiB', '--no-volume')
  loops.mountNew(mount, '200M')
})
test.after(async () => {
  loops.release()
  await demo.down()
})

const io = (uri: string, command: string) => tool('qemu-io', '-f', 'raw', '-c', command, uri)
const isFull = ({ reasons }: StatusResult) => reasons.some(one => one.code === 'disk_backing_full')

async function exportNew(name: string, ...rules: string[]): Promise<string> {
  await demo.json('p1', 'policy', 'create', name, '--domain', 'disk', ...rules)
  await demo.json('p1', 'volume', 'create', name, '--size', '64MiB', '--policy', name)
  return (await demo.json<{ uri: string }>('p1', 'export', 'create', name)).uri
}

/** Makes the unwritten end of the disk a hole again, and takes all space of the file system. */
async function exhaust(fromMib: number): Promise<void> {
  await tool('fallocate', '--punch-hole', '-o', `${fromMib}M`, '-l', `${127 - fromMib}M`, path)
  await tool('sh', '-c', `dd if=/dev/zero of=${ballast} bs=64k conv=fsync; sync -f ${mount}`)
}

test('a sparse file is refused if it does not fit, and is otherwise allocated', async () => {
  await tool('truncate', '-s', '4G', path)
  const refused = await demo.shoal('p1', 'disk', 'add', path)
  assert.match(refused.stderr, 'does not fit in its file system')
  assert.is(statSync(path).blocks, 0)
  await tool('truncate', '-s', '128M', path)
  await demo.json('p1', 'disk', 'add', path, '--class', 'hdd')
  assert.ok(statSync(path).blocks * 512 >= 128 * mib)
})

test('the last replica serves reads without space, and its writes resume', async () => {
  const uri = await exportNew('single', '--replicas', '1', '--class', 'hdd')
  await io(uri, 'write -P 1 0 4M')
  await exhaust(32)
  assert.match((await demo.shoal('p1', 'doctor')).stdout, /^warn +allocation/m)
  const writing = io(uri, 'write -P 2 4M 32M')
  writing.catch(() => undefined)
  await demo.waitFor('the lack of space is named', isFull)
  // A writable connection ends with a flush, which waits for the write.
  await tool('qemu-io', '-r', '-f', 'raw', '-c', 'read -P 1 0 4M', uri)
  assert.is((await demo.json<DiskView>('p1', 'disk', 'show', '2')).state, 'no_space')
  rmSync(ballast)
  await writing
  await demo.waitFor('the finding ends', status => !isFull(status))
  await io(uri, 'read -P 2 4M 32M')
})

test('writes continue on the other replica, and the disk catches up later', async () => {
  const uri = await exportNew('double', '--replicas', '2')
  await exhaust(64)
  await io(uri, 'write -P 3 0 32M')
  await demo.waitFor('a degraded volume', status => isFull(status) && status.volumes.degraded > 0)
  rmSync(ballast)
  await demo.waitFor('a resync', status => !isFull(status) && status.volumes.degraded === 0)
  const check = await demo.json<{ result: { bad: number } }>('p1', 'disk', 'scrub', '2', '--wait')
  assert.is(check.result.bad, 0)
  await io(uri, 'read -P 3 0 32M')
})

test.run()
