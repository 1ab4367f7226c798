// The file system on which a peer keeps its directory has no room left. Needs root, for a file system of
// its own.
import { execFileSync } from 'node:child_process'
import { closeSync, mkdirSync, openSync, renameSync, rmSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { needRoot } from '../../helpers/require-root.ts'

needRoot('a file system of its own')
const full = suite('full root')
const demo = new DemoCluster()
const image = `${demo.dir}.image`
const peerDir = join(demo.dir, 'p3')
const filler = join(peerDir, 'filler')
let isMounted = false
before(full, async () => {
  await demo.up('--disk-size', '192MiB')
  await demo.act('stop', 'p3')
  execFileSync('truncate', ['-s', '400M', image])
  execFileSync('mkfs.ext4', ['-q', '-m', '0', image])
  renameSync(peerDir, `${peerDir}.old`)
  mkdirSync(peerDir)
  execFileSync('mount', ['-o', 'loop', image, peerDir])
  isMounted = true
  // Its disk lies there, too, and keeps all of its room.
  execFileSync('cp', ['-a', '--sparse=never', `${peerDir}.old/.`, peerDir])
  rmSync(`${peerDir}.old`, { recursive: true })
  await demo.act('start', 'p3')
  await demo.waitHealthy()
})
full.after(async () => {
  if (isMounted) {
    await demo.act('kill', 'p3')
    execFileSync('umount', ['-l', peerDir])
  }
  await demo.down()
  rmSync(image, { force: true })
})

full('a peer whose directory has no room left serves on', async () => {
  const { data_pid: before } = demo.peer('p3')
  fill()
  // Its log tells of the marks that it cannot write, once a second while there are writes.
  await fio({ uri: demo.uri, rw: 'randwrite', more: ['--size=16M', '--runtime=6', '--time_based'] })
  await demo.act('start', 'p1')
  assert.is(demo.peer('p3').data_pid, before)
  await demo.waitHealthy()
  rmSync(filler)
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

full.run()
