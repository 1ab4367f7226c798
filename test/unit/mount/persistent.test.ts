// Tests the daemon's part in persistent mounts, with the real tools and the real kernel on loop devices.
// test/vm/boot.long.test.ts adds systemd.
import { execFileSync } from 'node:child_process'
import { appendFileSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { Mounter } from '../../../src/drivers/mount/mounter.ts'
import { assessMount, PersistentMounts } from '../../../src/drivers/mount/persistent-mounts.ts'
import { Fstab } from '../../../src/filesystems/fstab.ts'
import { sealMountPoint, unsealMountPoint } from '../../../src/filesystems/mount-point.ts'
import { Devices } from '../../../src/ublk/devices.ts'
import { LinkClaims } from '../../../src/ublk/link-claims.ts'
import { DeviceLinks } from '../../../src/ublk/links.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { LoopVolumes, needLoopDevices } from '../../helpers/fixtures/loop-volumes.ts'

needLoopDevices()
const test = suite('persistent mounts')
let volumes: LoopVolumes
let mounter: Mounter
/** A file system of its own, whose immutable directories disappear with it. */
let root: string
const at = (...names: string[]) => join(root, ...names)
before(test, async () => {
  volumes = await LoopVolumes.start()
  mounter = new Mounter(volumes.fixture.api, () => undefined)
  root = join(volumes.fixture.dir, 'host')
  await createVolume(volumes.fixture.api, 'host', 2 ** 25)
  await mounter.mount({ volume: 'host', dir: root, mkfs: 'ext4', options: [], takeover: false })
  mkdirSync(at('links'))
})
test.before.each(() => writeFileSync(at('fstab'), ''))
test.after(() => volumes.close())

/** Leaves a formatted, detached volume with the entry that release 1.1 wrote, or 1.0 without an ID. */
async function persist(volume: string, dir: string, id?: number | null): Promise<void> {
  await createVolume(volumes.fixture.api, volume, 2 ** 25)
  execFileSync('mkfs.ext4', ['-q', volumes.fileOf(volume)])
  mkdirSync(dir, { recursive: true })
  const idOption = id === null ? '' : `,x-shoal.id=${id ?? volumes.record(volume).id}`
  appendFileSync(at('fstab'), `${at('links', volume)} ${dir} ext4 _netdev,x-shoal${idOption} 0 0\n`)
}

async function attach(volume: string): Promise<void> {
  const body = { volume, via: 'auto', read_only: false, queues: 0 } as const
  const { path } = await volumes.fixture.api.call('device.attach', { body })
  rmSync(at('links', volume), { force: true })
  symlinkSync(path, at('links', volume))
}

/** Starts the daemon's part. `settle` checks until nothing changes, and returns the findings. */
function startDaemon() {
  const world = { nowMs: 0, isSystemdMounting: false }
  const mounts = new PersistentMounts({
    fstab: new Fstab(at('fstab')),
    linkDir: at('links'),
    mounter,
    isHeldByDriver: volume => volumes.fixture.services.devices.isHeldByDriver(volume),
    isMounting: async () => world.isSystemdMounting,
    onMount: () => undefined,
    clock: { ...systemClock, monotonicMs: () => world.nowMs },
    log: createLog('error'),
  })
  const settle = async (checks = 2) => {
    for (let check = 0; check < checks; check++) {
      await mounts.check(await volumes.fixture.api.call('device.list'))
      await mounts.idle()
    }
    return mounts.findings().map(one => one.message)
  }
  return { world, settle, mounts }
}

test('a late volume is mounted, and its mount point rejects writes until then', async () => {
  const dir = at('late')
  await persist('late', dir)
  const { world, settle } = startDaemon()
  assert.equal(await settle(), [`late is not available at ${dir}: it has no device`])
  assert.throws(() => writeFileSync(join(dir, 'lost'), ''), /EPERM/)
  assert.equal(volumes.record('late').attachments, [])

  await attach('late')
  world.isSystemdMounting = true
  assert.match((await settle())[0]!, 'in progress')
  world.isSystemdMounting = false
  assert.equal(await settle(), [])
  writeFileSync(join(dir, 'kept'), '')

  execFileSync('umount', [dir])
  assert.match((await settle())[0]!, 'it has been unmounted')
  await mounter.unmount('late', dir)
  await attach('late')
  assert.equal(await settle(), [])
  await volumes.attachElsewhere('late')
  assert.match((await settle())[0]!, 'fenced')
})

test('an entry of release 1.0 is mounted after the entry of its parent directory', async () => {
  await persist('inner', at('outer/inner'), null)
  await persist('outer', at('outer'))
  await attach('inner')
  const { settle } = startDaemon()
  assert.match((await settle())[0]!, `${at('outer')} is not mounted yet`)
  await attach('outer')
  assert.equal(await settle(3), [])
  assert.is(await mounter.volumeAt(at('outer/inner')), 'inner')
})

test('another volume of the same name is not mounted, and holds up no other entry', async () => {
  await persist('reused', at('reused'), 9_999)
  await persist('beside', at('beside'))
  for (const volume of ['reused', 'beside']) await attach(volume)
  const findings = await startDaemon().settle()
  assert.is(findings.length, 1)
  assert.match(findings[0]!, 'reused no longer has the ID 9999')
})

test('a mount that has failed is retried after a backoff', async () => {
  await persist('broken', at('broken'))
  execFileSync('wipefs', ['-aq', volumes.fileOf('broken')])
  await attach('broken')
  const { world, settle } = startDaemon()
  assert.match((await settle())[0]!, 'no file system')
  execFileSync('mkfs.ext4', ['-q', volumes.devices.get('broken')!.path])
  assert.is((await settle()).length, 1)
  world.nowMs += 5_000
  assert.equal(await settle(), [])
})

test('a volume that is attached for a guest is not mounted by a forgotten entry', async () => {
  await persist('guest', at('guest'))
  await attach('guest')
  volumes.record('guest').attachments[0]!.no_probe = true
  await createVolume(volumes.fixture.api, 'next-state', 2 ** 25)
  assert.match(`${await startDaemon().settle()}`, 'attached for a guest')
  assert.is(await mounter.volumeAt(at('guest')), null)
})

test('a volume with an entry is not attached for a driver, because systemd may mount it', async () => {
  await persist('lent', at('lent'))
  const state = async () => volumes.fixture.data.state
  const cluster = { state, invalidate: () => undefined, data: { request: async () => [] } }
  const devices = new Devices({
    cluster: cluster as unknown as ClusterPort,
    links: new DeviceLinks(at('links')),
    claims: new LinkClaims(at('peer')),
    fstab: new Fstab(at('fstab')),
    selfId: () => 1,
    loadDriver: () => Promise.reject(new Error('the checks have passed')),
  })
  const plain = { volume: 'lent', via: 'auto', read_only: false, queues: 0 } as const
  const outcome = (more: object) =>
    devices.attach({ ...plain, takeover: false, ...more }).then(String, String)
  assert.match(await outcome({ no_probe: true }), 'mounts lent at')
  assert.match(await outcome({ transient: true }), 'mounts lent at')
  assert.match(await outcome({}), 'the checks have passed')
})

test('a volume that is detached after the check is not attached again', async () => {
  await persist('left', at('left'))
  await attach('left')
  const devices = await volumes.fixture.api.call('device.list')
  await mounter.unmount('left', at('left'))
  const { mounts } = startDaemon()
  await mounts.check(devices)
  await mounts.idle()
  assert.equal(volumes.record('left').attachments, [])
})

test('entries with noauto, and those of other daemons or of the operator, are ignored', async () => {
  const lines = [
    `${at('links/a')} /srv/a ext4 noauto,x-shoal 0 0`,
    '/dev/other/b /srv/b ext4 x-shoal 0 0',
    `${at('links/c')} /srv/c ext4 _netdev 0 0`,
  ]
  writeFileSync(at('fstab'), lines.join('\n'))
  assert.equal(await startDaemon().settle(), [])
})

test('the seal applies beneath a mount, and warns of files that it cannot protect', async () => {
  const dir = at('a "covered" dir')
  mkdirSync(dir)
  execFileSync('mount', ['-t', 'tmpfs', 'cover', dir])
  assert.is(await sealMountPoint(dir), null)
  writeFileSync(join(dir, 'file'), '')
  execFileSync('umount', [dir])
  assert.throws(() => mkdirSync(join(dir, 'data')), /EPERM/)
  await unsealMountPoint(dir)
  mkdirSync(join(dir, 'data'))
  assert.match((await sealMountPoint(dir))!, 'is not empty')
  assert.match((await sealMountPoint('/proc/sys'))!, 'programs can write into /proc/sys')
})

test('nothing is mounted over another file system, or from a device that waits', () => {
  const device = { state: 'active', reason: null, generation: 1 }
  const facts = { device, missingParent: undefined, mountedGeneration: null }
  const entry = { device: '/dev/shoal/db', dir: '/srv/db' }
  const waiting = { ...device, state: 'waiting', reason: 'no quorum' }
  assert.is(assessMount(entry, { ...facts, mounted: 'nothing' }), 'due')
  assert.match(JSON.stringify(assessMount(entry, { ...facts, mounted: 'other' })), 'another file')
  const verdict = assessMount(entry, { ...facts, device: waiting, mounted: 'nothing' })
  assert.match(JSON.stringify(verdict), 'no quorum')
})

test('a Btrfs is recognized as its volume, although its device number is anonymous', async () => {
  const dir = at('btrfs')
  await createVolume(volumes.fixture.api, 'btrfs', 2 ** 25)
  execFileSync('mkfs.btrfs', ['-q', '--mixed', volumes.fileOf('btrfs')])
  mkdirSync(dir)
  appendFileSync(at('fstab'), `${at('links', 'btrfs')} ${dir} btrfs _netdev,x-shoal 0 0\n`)
  await attach('btrfs')
  assert.equal(await startDaemon().settle(), [])
  assert.is(await mounter.volumeAt(dir), 'btrfs')
  await mounter.unmount('btrfs', dir)
  assert.equal(volumes.record('btrfs').attachments, [])
})

test.run()
