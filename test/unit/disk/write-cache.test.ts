// Tests the comparison of write caches, on a real loop device and on a copy of the layout of sysfs.
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import {
  type CacheState,
  describeDrive,
  isUnflushed,
  parseCacheState,
  WriteCacheWatch,
} from '../../../src/disk/write-cache.ts'
import { deviceNumber } from '../../../src/filesystems/mount-table.ts'
import { needLoopDevices } from '../../helpers/fixtures/loop-volumes.ts'

needLoopDevices()
const dir = mkdtempSync(join(tmpdir(), 'shoal-cache-'))
writeFileSync(join(dir, 'image'), Buffer.alloc(2 ** 20))
const loop = execFileSync('losetup', ['-f', '--show', join(dir, 'image')], {
  encoding: 'utf8',
}).trim()
const setting = `/sys/block/${basename(loop)}/queue/write_cache`
const paths = async () => [{ role: 'disk' as const, disk: 4, path: loop }]
test.after(() => {
  execFileSync('losetup', ['-d', loop])
  rmSync(dir, { recursive: true })
})

function setFiles(node: string, files: Record<string, string>): void {
  for (const [name, text] of Object.entries(files)) {
    const path = join(dir, 'block', node, name)
    mkdirSync(dirname(path), { recursive: true })
    writeFileSync(path, `${text}\n`)
  }
}

async function findingsOf(watch: WriteCacheWatch, node: string): Promise<string[]> {
  await watch.check()
  await watch.idle()
  return watch
    .findings()
    .flatMap(one => (one.message.startsWith(`/dev/${node},`) ? one.message : []))
}

test('a setting in sysfs that suppresses flushes is an error until it is undone', async () => {
  const watch = new WriteCacheWatch({ paths, ask: async () => 'unknown' })
  assert.equal(await findingsOf(watch, basename(loop)), [])
  writeFileSync(setting, 'write through')
  const found = await findingsOf(watch, basename(loop)).finally(() =>
    writeFileSync(setting, 'write back'),
  )
  assert.match(found.join(), 'which holds disk 4')
  assert.equal(await findingsOf(watch, basename(loop)), [])
})

test('a SCSI drive whose cache is enabled later is an error, also while it sleeps', async () => {
  const files = { 'queue/write_cache': 'write through', size: '2048' }
  setFiles('sdb', { ...files, 'device/scsi_disk/0:0:0:0/cache_type': 'write through' })
  mkdirSync(join(dir, 'dev/block'), { recursive: true })
  symlinkSync(join(dir, 'block/sdb'), join(dir, 'dev/block', (await deviceNumber(loop))!))
  let answer: CacheState = 'off'
  const watch = new WriteCacheWatch({ paths, ask: async () => answer, sysfs: dir })
  const counts = []
  for (answer of ['off', 'on', 'unknown', 'off'] as const)
    counts.push((await findingsOf(watch, 'sdb')).length)
  assert.equal(counts, [0, 1, 1, 0])
})

test('an NVMe drive needs no flushes only if it has no cache', async () => {
  for (const fua of ['0', '1']) {
    setFiles('nvme0n1', { 'queue/write_cache': 'write through', 'queue/fua': fua })
    assert.is(isUnflushed((await describeDrive('nvme0n1', dir))!), fua === '1')
  }
})

test("smartctl's answers are understood for ATA and SCSI", () => {
  const answers = [
    'Write cache is:   Enabled',
    'Writeback Cache is:   Disabled',
    'Write cache is:   Unavailable',
  ]
  assert.equal(
    answers.map(line => parseCacheState(`smartctl 7.3\n\n${line}\n`)),
    ['on', 'off', 'unknown'],
  )
})

test.run()
