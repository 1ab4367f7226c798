// Tests which new disks are refused because of the devices and files beneath them. A directory tree
// stands in for sysfs, in which the file system of the temporary directory has the given layers.
import { mkdirSync, mkdtempSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { type Layer, layersOf } from '../../../src/common/os/device-stack.ts'
import { checkBacking } from '../../../src/disk/backing.ts'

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

test.run()
