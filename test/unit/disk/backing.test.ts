// Tests which new disks are refused because of the devices and files beneath them. A directory tree
// stands in for sysfs, in which the file system of the temporary directory has the given layers.
import { mkdirSync, mkdtempSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { type Layer, layersOf } from '../../../src/common/os/device-stack.ts'
import { checkBacking, checkSectorSize } from '../../../src/disk/backing.ts'

const dir = mkdtempSync(join(tmpdir(), 'shoal-backing-'))
test.after(() => rmSync(dir, { recursive: true }))

/** Returns the layers of a new file on LVM, on a partition of `disk` that starts at `sector`. */
function newFileOn(disk: string, sector: number): Promise<Layer[]> {
  const sysfs = mkdtempSync(join(dir, 'sys-'))
  const { dev } = statSync(dir)
  const part = `${disk}/${disk}p${sector}`
  const files = { [`${disk}/size`]: 900, [`${part}/size`]: 100, 'dm-0/size': 50 }
  const place = (path: string) => {
    mkdirSync(dirname(join(sysfs, path)), { recursive: true })
    return join(sysfs, path)
  }
  for (const [path, value] of Object.entries(files)) writeFileSync(place(path), `${value}\n`)
  writeFileSync(place(`${part}/partition`), '1\n')
  writeFileSync(place(`${part}/start`), `${sector}\n`)
  symlinkSync(join(sysfs, part), place('dm-0/slaves/member'))
  const number = `${(dev >> 8) & 0xfff}:${(dev & 0xff) | ((dev >>> 12) & 0xfff00)}`
  symlinkSync(join(sysfs, 'dm-0'), place(`dev/block/${number}`))
  return layersOf(join(dir, 'new'), sysfs)
}

test('anything that is stacked on a ublk or nbd device is refused', async () => {
  for (const device of ['ublkb0', 'nbd3']) {
    const layers = await newFileOn(device, 8)
    assert.throws(() => checkBacking('/new', layers, []), /cannot be a disk/)
  }
  checkBacking('/new', await newFileOn('sda', 8), [])
})

test('disks may share a file system or a drive, but not a range of it', async () => {
  const layers = await newFileOn('sda', 100)
  checkBacking('/new', layers, [{ id: 1, path: '/other', layers }])
  const beside = (start: number, end: number) => {
    const range = { start: start * 512, end: end * 512, isShared: false }
    const other = [{ ...range, id: '/dev/sda', path: '/dev/sda', holeBytes: 0 }]
    return () => checkBacking('/new', layers, [{ id: 1, path: '/dev/sda9', layers: other }])
  }
  assert.not.throws(beside(0, 100))
  assert.not.throws(beside(200, 300))
  assert.throws(beside(199, 300), /overlaps disk 1/)
})

test('a drive with sectors larger than a block is refused, and so is its partition', async () => {
  const sysfs = join(dir, 'sectors')
  mkdirSync(join(sysfs, 'class/block'), { recursive: true })
  for (const part of ['queue', 'sdz1']) mkdirSync(join(sysfs, 'sdz', part), { recursive: true })
  symlinkSync(join(sysfs, 'sdz'), join(sysfs, 'class/block/sdz'))
  symlinkSync(join(sysfs, 'sdz/sdz1'), join(sysfs, 'class/block/sdz1'))
  for (const path of ['/dev/sdz', '/dev/sdz1']) {
    const layer = { id: path, path, start: 0, end: 1, isShared: false, holeBytes: 0 }
    writeFileSync(join(sysfs, 'sdz/queue/logical_block_size'), '4096\n')
    await checkSectorSize(path, [layer], sysfs)
    writeFileSync(join(sysfs, 'sdz/queue/logical_block_size'), '16384\n')
    assert.match(
      String(await checkSectorSize(path, [layer], sysfs).catch(String)),
      'sectors of 16KiB',
    )
  }
})

test.run()
