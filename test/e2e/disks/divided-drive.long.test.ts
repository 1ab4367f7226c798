// Follows a drive that `disk add --stores` has divided, through a repeated command, its growth and its reuse.
import { readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { envName } from '../../../src/common/config.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { LoopDevices } from '../../helpers/faults/loop-devices.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('loop devices')

const test = suite('divided drive')
const site = new Site()
const loops = new LoopDevices()
const MiB = 2 ** 20
const image = join(site.dir, 'drive')
let drive = ''

const disksOnDrive = async () =>
  (await site.api.call('disk.list')).filter(one => one.path.startsWith(drive))
const notice = async () =>
  (await site.api.call('status.show')).reasons.find(one => one.code === 'disk_enlarged')

async function removeAll(): Promise<void> {
  const { id } = (await disksOnDrive())[0]!
  await site.run(`disk drain ${id} --drive`)
  await until('the drain', async () => (await disksOnDrive()).every(one => one.groups === 0))
  await site.run(`disk remove ${id} --drive --confirm ${id}`)
  await until('the removal', async () => (await disksOnDrive()).length === 0)
}

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '128MiB', '--no-volume')
  await tool('fallocate', '-l', '130M', image)
  drive = loops.attach(image, '--partscan')
})
test.after(async () => {
  await site.down()
  loops.release()
})

test('--if-absent accepts the same division, and no other', async () => {
  const add = `disk add ${drive} --class hdd --if-absent --stores`
  await site.run(`${add} 2`)
  const { changed, stores } = JSON.parse(
    (await site.shoal('p1', ...`${add} 2 --json`.split(' '))).stdout,
  )
  assert.equal([changed, stores], [false, [2, 3]])
  assert.match(await site.run(`${add} 3`, exitCode.conflict), 'the difference is in: stores')
})

test('--if-absent follows a link to the drive also through --peer', async () => {
  const link = join(site.dir, 'by-id')
  symlinkSync(drive, link)
  const add = `disk add ${link} --class hdd --if-absent --stores 2 --peer p1`
  assert.match(await site.run(add), 'is the disks 2, 3')
})

test('the last disk grows with the drive, and opens again', async () => {
  await tool('fallocate', '-l', '258M', image)
  await tool('losetup', '--set-capacity', drive)
  await until('the notice', async () => (await notice()) !== undefined)
  assert.match((await notice())!.next, 'shoal disk resize 3')
  await site.run('disk resize 3')
  assert.is(await notice(), undefined)
  await site.act('stop', 'p1')
  await site.act('start', 'p1')
  await until('the disks', async () => (await disksOnDrive()).every(one => one.state === 'in'))
  assert.equal(
    (await disksOnDrive()).map(one => one.size / MiB),
    [64, 192],
  )
  assert.match(await tool('sfdisk', '--verify', drive), 'No errors detected')
})

test('a drive whose disks have left needs no --wipe, unless a partition has data', async () => {
  await removeAll()
  await site.run(`disk add ${drive} --class hdd --stores 3`)
  await removeAll()
  await until('the release', async () => (await tool('mkfs.ext4', '-qF', `${drive}p3`)) !== null)
  assert.match(await site.run(`disk add ${drive} --class hdd`, exitCode.conflict), '--wipe')
  await tool('dd', 'if=/dev/zero', `of=${drive}p3`, 'bs=1M', 'count=16', 'conv=fsync')
  // The rest of that file system is still there.
  assert.match(await site.run(`disk add ${drive} --class hdd`, exitCode.conflict), '--wipe')
  await tool('blkdiscard', '--zeroout', `${drive}p3`)
  await site.run(`disk add ${drive} --class hdd`)
  assert.equal(
    (await disksOnDrive()).map(one => one.path),
    [drive],
  )
})

test('the whole drive is erased only if each of its partitions may be', async () => {
  const erase = `disk erase ${drive} --confirm ${drive}`
  await removeAll()
  await site.run(`disk add ${drive} --class hdd --stores 2`)
  assert.match(await site.run(erase, exitCode.conflict), `${drive}p1 is in use`)
  await site.act('stop', 'p1')
  await tool('mkfs.ext4', '-qF', `${drive}p2`)
  assert.match(await site.run(erase, exitCode.conflict), `${drive}p2 is not a disk of Shoal`)
  await tool('dd', 'if=/dev/zero', `of=${drive}p2`, 'bs=1M', 'count=16', 'conv=fsync')
  await tool('dd', 'if=/dev/zero', `of=${drive}p2`, 'bs=1M', 'seek=112', 'count=16', 'conv=fsync')
  await site.run(erase)
  assert.ok(readFileSync(image).equals(Buffer.alloc(258 * MiB)))
  assert.is((await tool('lsblk', '--noheadings', '--output', 'TYPE', drive)).trim(), 'loop')
})

test('a server with many cores divides a fast drive by itself, once', async () => {
  const large = new Site()
  const manyCores = join(site.dir, 'many-cores.cjs')
  writeFileSync(manyCores, `require('node:os').availableParallelism = () => 256`)
  const earlier = { ...process.env }
  const settings = { NODE_OPTIONS: `--require ${manyCores}`, [envName('data.io_threads')]: '1' }
  Object.assign(process.env, settings)
  const attach = async (name: string) => {
    await tool('truncate', '--size', '130G', join(site.dir, name))
    return loops.attach(join(site.dir, name), '--partscan')
  }
  try {
    await large.up('--peers', '1', '--disk-size', '128MiB', '--no-volume')
    const [fast, whole, slow] = [await attach('fast'), await attach('whole'), await attach('slow')]
    const add = `disk add ${fast} --class nvme --if-absent`
    assert.match(await large.run(add), `added disk 3: ${fast}p2`)
    assert.match(await large.run(add), 'is the disks 2, 3')
    assert.match(await large.run(`${add} --stores 1`, exitCode.conflict), 'stores')
    await large.run(`disk add ${whole} --class nvme --stores 1`)
    await large.run(`disk add ${slow} --class ssd`)
    const paths = (await large.api.call('disk.list')).map(one => one.path)
    assert.equal(paths.slice(1), [`${fast}p1`, `${fast}p2`, whole, slow])
  } finally {
    for (const name of Object.keys(settings)) delete process.env[name]
    Object.assign(process.env, earlier)
    await large.down()
  }
})

test.run()
