// Tests the order in which a device's file systems are unmounted.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { mountpointsIn } from '../../../src/ublk/unmount.ts'

const unmount = suite('unmount')

unmount('lists nested mounts first, includes partitions, and skips swap', () => {
  const lsblk = {
    blockdevices: [
      { path: '/dev/ublkb0', mountpoints: ['/srv', null] },
      {
        path: '/dev/ublkb1',
        mountpoints: [null],
        children: [
          { path: '/dev/ublkb1p1', mountpoints: ['/srv/db', '/srv/db/log'] },
          { path: '/dev/ublkb1p2', mountpoints: ['[SWAP]'] },
          { path: '/dev/ublkb1p3', children: [{ path: '/dev/mapper/v-a', mountpoints: ['/a'] }] },
        ],
      },
    ],
  }
  assert.equal(mountpointsIn(JSON.stringify(lsblk)), ['/srv/db/log', '/srv/db', '/srv', '/a'])
  assert.equal(mountpointsIn(''), [])
})

unmount.run()
