// Tests which mappings a forced detach removes, and in which order, on a copy of the layout of sysfs.
// test/vm/boot.long.test.ts removes real ones.
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import {
  mappingsOn,
  removalOf,
  removeMappings,
  stackOn,
} from '../../../src/filesystems/mappings.ts'

const sysfs = mkdtempSync(join(tmpdir(), 'shoal-sysfs-'))
test.after(() => rmSync(sysfs, { recursive: true }))

function addPartition(disk: string, name: string): void {
  mkdirSync(join(sysfs, disk, name), { recursive: true })
  writeFileSync(join(sysfs, disk, name, 'partition'), '1\n')
  symlinkSync(join(disk, name), join(sysfs, name))
}

function addMapping(node: string, name: string | null, ...uses: string[]): void {
  for (const used of uses) {
    mkdirSync(join(sysfs, used, 'holders', node), { recursive: true })
    mkdirSync(join(sysfs, node, 'slaves', used), { recursive: true })
  }
  if (name === null) return
  mkdirSync(join(sysfs, node, 'dm'))
  writeFileSync(join(sysfs, node, 'dm/name'), `${name}\n`)
}

test('a mapping is removed before those that it uses', async () => {
  addPartition('ublkb0', 'ublkb0p1')
  addMapping('dm-0', 'vg-meta', 'ublkb0p1')
  addMapping('dm-1', 'vg-data', 'ublkb0p1')
  addMapping('dm-2', 'vg-pool', 'dm-0', 'dm-1')
  addMapping('dm-3', 'secret', 'dm-2')
  const mappings = await mappingsOn('/dev/ublkb0', sysfs)
  assert.equal(
    mappings.map(one => removalOf(one).at(-1)),
    ['secret', 'vg-pool', 'vg-data', 'vg-meta'],
  )
  assert.not(mappings.some(one => one.hasOtherDevices))
  assert.equal((await stackOn('/dev/ublkb0', sysfs)).slice(0, 3), ['ublkb0', 'ublkb0p1', 'dm-0'])
})

test('a mirror with another member is kept, with everything on it', async () => {
  addMapping('md127', null, 'ublkb1', 'sda')
  addPartition('md127', 'md127p1')
  addMapping('dm-4', 'mirrored-lv', 'md127p1')
  const mappings = await mappingsOn('/dev/ublkb1', sysfs)
  assert.equal(
    mappings.map(one => [one.path, one.hasOtherDevices]),
    [
      ['/dev/mapper/mirrored-lv', true],
      ['/dev/md127', true],
    ],
  )
})

test('nothing is removed from a device that still reads', async () => {
  const device = join(sysfs, 'reused')
  writeFileSync(device, Buffer.alloc(4096))
  const mapping = { node: 'dm-999', path: '/dev/mapper/x', sequence: '1', hasOtherDevices: false }
  assert.is(await removeMappings(device, [mapping]), null)
  assert.equal(await removeMappings(join(sysfs, 'gone'), [mapping]), [])
})

test.run()
