// Tests devices on each series of Linux in the backports of Debian 13 (scripts/ublk-series.sh). The short
// form tests only the newest one.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { suite } from 'uvu'
import { sized } from '../helpers/size.ts'
import { runWithCluster } from './cluster.ts'
import { requireGuest, root } from './guest.ts'

requireGuest()
const test = suite('devices on the kernels of Debian')
const listed = execFileSync(join(root, 'test', 'vm', 'prepare'), ['--series'], { encoding: 'utf8' })
const newestFirst = listed.trim().split('\n').reverse()

for (const series of newestFirst.slice(0, sized(1, Infinity))) {
  test(`Linux ${series}`, async () => {
    process.env.SHOAL_VM_SERIES = series
    const shape = { peers: 1, disks: 1, volumeSize: `${64 * 2 ** 20 + 1536}B` }
    await runWithCluster('ublk-series', shape, { limitSeconds: 900, cpus: 1 })
  })
}

test.run()
