// Fills the file system that contains a peer's state directory. The test needs root to mount a
// separate file system for it.
import { execFileSync } from 'node:child_process'
import { closeSync, mkdirSync, openSync, renameSync, rmSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('mounting a file system')
const test = suite('full state directory')
const demo = new DemoCluster()
const image = `${demo.dir}.image`
const peerDir = join(demo.dir, 'p3')
const filler = join(peerDir, 'filler')
let isMounted = false
before(test, async () => {
  await demo.up('--disk-size', '192MiB')
  await demo.act('stop', 'p3')
  execFileSync('truncate', ['-s', '400M', image])
  execFileSync('mkfs.ext4', ['-q', '-m', '0', image])
  renameSync(peerDir, `${peerDir}.old`)
  mkdirSync(peerDir)
  execFileSync('mount', ['-o', 'loop', image, peerDir])
  isMounted = true
  // The peer's disk file is on the same file system, so it must stay fully allocated.
  execFileSync('cp', ['-a', '--sparse=never', `${peerDir}.old/.`, peerDir])
  rmSync(`${peerDir}.old`, { recursive: true })
  await demo.act('start', 'p3')
  await demo.waitHealthy()
})
test.after(async () => {
  if (isMounted) {
    await demo.act('kill', 'p3')
    execFileSync('umount', ['-l', peerDir])
  }
  await demo.down()
  rmSync(image, { force: true })
})

test('a peer keeps serving when its state directory is full', async () => {
  const { data_pid: before } = demo.peer('p3')
  fill()
  // During writes, the peer fails to persist its log position once a second, and logs the error.
  await fio({ uri: demo.uri, rw: 'randwrite', more: ['--size=16M', '--runtime=6', '--time_based'] })
  await demo.act('start', 'p1')
  assert.is(demo.peer('p3').data_pid, before)
  await demo.waitFor('the full system disk as the only warning', ({ reasons }) => {
    const warnings = reasons.filter(one => one.severity !== 'ok')
    return warnings.length === 1 && warnings[0]!.code === 'system_disk_low'
  })
  rmSync(filler)
  await demo.waitHealthy()
})

function fill(): void {
  const file = openSync(filler, 'a')
  for (const bytes of [2 ** 20, 4096, 1]) {
    const part = Buffer.alloc(bytes)
    try {
      for (;;) writeSync(file, part)
    } catch (thrown) {
      assert.is((thrown as NodeJS.ErrnoException).code, 'ENOSPC')
    }
  }
  closeSync(file)
}

test.run()
