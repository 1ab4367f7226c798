// The search for log devices ends although the file of a disk hangs.
import { spawn } from 'node:child_process'
import { closeSync, mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { sleep } from '../../../src/common/clock.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { storagePaths } from '../../../src/disk/storage-paths.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('FUSE')
/** The kernel keeps the attributes of QEMU's export for a second. */
const attributesMs = 1_500
const searchMsMax = 30_000

test('a log device is found beside a hung disk', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-search-'))
  const [path, log] = [join(dir, 'disk'), join(dir, 'ssd')]
  for (const file of [path, log]) writeFileSync(file, Buffer.alloc(16 * 2 ** 20))
  const fuse = await FaultyDisk.over(path)
  const stdio = [path, log, '/dev/null'].map(file => openSync(file, 'r'))
  const holder = spawn('sleep', ['1000'], { stdio })
  for (const fd of stdio) closeSync(fd)
  const disks = [{ disk_id: 1, path, state: 'stalled', stats: { log_device_bytes: 1 } }]
  const data = { request: async (method: string) => (method === 'disk.list' ? disks : null) }
  const timeout = Promise.withResolvers<never>()
  const timer = setTimeout(() => timeout.reject(new Error('the search hangs')), searchMsMax)
  try {
    fuse.stall()
    await sleep(attributesMs)
    const search = storagePaths(data as unknown as DataPort, holder.pid!, dir)
    const found = (await Promise.race([search, timeout.promise])).map(one => one.path)
    assert.equal(found, [log, dir])
  } finally {
    clearTimeout(timer)
    holder.kill()
    await fuse.end()
    rmSync(dir, { recursive: true })
  }
})

test.run()
