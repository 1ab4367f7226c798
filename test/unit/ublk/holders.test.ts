// Tests how the holders of a busy device are read from the output of lsblk.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { holdersIn } from '../../../src/filesystems/holders.ts'

test('mounts, swap and stacked devices are holders, but partitions are not', () => {
  const lvm = { path: '/dev/mapper/vg-db', type: 'lvm', mountpoints: ['/srv/db'] }
  const children = [
    { path: '/dev/ublkb0p1', type: 'part', mountpoints: ['[SWAP]'] },
    { path: '/dev/ublkb0p2', type: 'part', mountpoints: [null], children: [lvm] },
  ]
  const blockdevices = [{ path: '/dev/ublkb0', type: 'disk', mountpoints: [null], children }]
  assert.equal(holdersIn(JSON.stringify({ blockdevices })), [
    'swap on /dev/ublkb0p1',
    '/dev/mapper/vg-db (lvm)',
    'the mount at /srv/db',
  ])
})

test.run()
