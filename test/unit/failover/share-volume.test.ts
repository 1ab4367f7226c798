// Tests the directories on the volume of a share, and how a file system that has stopped is recognized.
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parseMountTable } from '../../../src/filesystems/mount-table.ts'
import { ShareVolume } from '../../../src/services/failover/servers/share-volume.ts'

const test = suite('volume of a share')
const [own, former] = ['1'.repeat(32), 'a'.repeat(32)]
let dir = ''

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-share-'))
})
test.after.each(() => rmSync(dir, { recursive: true }))

test('a link in place of the data directory is not served', async () => {
  symlinkSync('/etc', join(dir, 'data'))
  assert.match(await new ShareVolume(dir, own).createDirs().then(String, String), 'symbolic link')
})

test('a volume whose files are in its root is not served as an empty share', async () => {
  mkdirSync(join(dir, 'reports'))
  assert.match(await new ShareVolume(dir, own).createDirs().then(String, String), 'would be empty')
  assert.equal(readdirSync(dir), ['reports'])
})

test('the state of a former share is removed, and nothing else', async () => {
  const kept = [`data/server-${former}`, `server-${own}/client`, 'server-backup/files']
  for (const path of [...kept, `server-${former}/client`])
    mkdirSync(join(dir, path), { recursive: true })
  await new ShareVolume(dir, own).createDirs()
  assert.equal(readdirSync(dir).sort(), [
    '.shoal-serves-data',
    'data',
    `server-${own}`,
    'server-backup',
  ])
  for (const path of kept) assert.ok(statSync(join(dir, path)).isDirectory())
})

test('a share whose volume has been unmounted is impaired', async () => {
  assert.is(await new ShareVolume(dir, own).whyImpaired(), 'its file system has been unmounted')
  assert.is(await new ShareVolume('/proc', own).whyImpaired(), null)
})

test('the mount table shows an ext4 that has stopped, although its mount is writable', () => {
  const refusesWrites = (options: string) =>
    parseMountTable(`80 78 7:0 / /mnt rw,relatime - ext4 /dev/ublkb0 ${options}\n`)[0]!
      .refusesWrites
  const cases = ['rw,dirsync,errors=remount-ro', 'ro,dirsync', 'rw,dirsync,emergency_ro']
  assert.equal(cases.map(refusesWrites), [false, true, true])
})

test.run()
