// All daemons of a machine share /dev/shoal. Each must maintain its own links and leave those of
// the others alone.
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { sleep } from '../../../src/common/clock.ts'
import { checkNewVolumeName } from '../../../src/common/names.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { ServedDevice } from '../../../src/data/protocol.ts'
import type { VolumeRecord } from '../../../src/data/state.ts'
import { Fstab } from '../../../src/filesystems/fstab.ts'
import { inheritedLineages, lineageOf } from '../../../src/state/documents/backup-records.ts'
import { Devices } from '../../../src/ublk/devices.ts'
import { LinkClaims } from '../../../src/ublk/link-claims.ts'
import { DeviceLinks } from '../../../src/ublk/links.ts'
import { emptyState, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'

const links = suite('device links')
let dir: string
links.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-links-'))
})
links.after.each(() => rmSync(dir, { recursive: true, force: true }))

function device(name: string): string {
  const path = join(dir, name)
  writeFileSync(path, '')
  return path
}

type Served = Pick<ServedDevice, 'volume' | 'path' | 'state'> & Partial<ServedDevice>

function devicesThatServe(
  served: Served[],
  loadDriver = () => Promise.resolve(),
  state = emptyState(),
): Devices {
  const data = { request: async () => served.map(one => ({ kind: 'ublk', reason: null, ...one })) }
  return new Devices({
    cluster: {
      data,
      state: async () => state,
      invalidate: () => undefined,
    } as unknown as ClusterPort,
    links: new DeviceLinks(dir),
    claims: new LinkClaims(dir),
    fstab: new Fstab(join(dir, 'fstab')),
    selfId: () => 1,
    loadDriver,
  })
}

const sync = (served: Served[]) => devicesThatServe(served).syncLinks()

const target = (volume: string) => readlinkSync(join(dir, volume))

links('a starting daemon links its devices, replacing a dangling link', async () => {
  symlinkSync(join(dir, 'gone'), join(dir, 'db'))
  const path = device('ublkb0')
  await sync([{ volume: 'db', path, state: 'active' }])
  assert.is(target('db'), path)
})

links('a recovered fenced device does not take the link of a serving one', async () => {
  const [fenced, newer] = [device('ublkb0'), device('ublkb1')]
  symlinkSync(newer, join(dir, 'db'))
  await sync([{ volume: 'db', path: fenced, state: 'fenced' }])
  assert.is(target('db'), newer)
})

links('renaming a volume removes its old link', async () => {
  const path = device('ublkb0')
  symlinkSync(path, join(dir, 'old'))
  await sync([{ volume: 'new', path, state: 'active' }])
  assert.is(target('new'), path)
  assert.throws(() => target('old'), /ENOENT/)
})

links('a device that is detached just after its volume was renamed leaves no link', async () => {
  const path = device('ublkb0')
  symlinkSync(path, join(dir, 'old'))
  await devicesThatServe([{ volume: 'new', path, state: 'active' }]).detach('new', false)
  assert.throws(() => target('old'), /ENOENT/)
})

links('an update that overlaps a detach does not restore the link', async () => {
  const path = device('ublkb0')
  symlinkSync(path, join(dir, 'db'))
  const starting: Served = { volume: 'logs', path: null, state: 'active' }
  const served: Served[] = [{ volume: 'db', path, state: 'active' }, starting]
  const devices = devicesThatServe(served, () => sleep(30))
  await Promise.all([devices.syncLinks(), devices.detach('db', false)])
  assert.throws(() => target('db'), /ENOENT/)
})

links('a fenced nbd device has no link, because its number may have been reused', async () => {
  const path = device('nbd0')
  const kind = 'nbd'
  symlinkSync(path, join(dir, 'db'))
  const fenced: Served = { volume: 'db', path, state: 'fenced', kind }
  const newer: Served = { volume: 'logs', path, state: 'active', kind }
  for (const served of [[fenced], [fenced, newer], [newer, fenced]]) {
    await sync(served)
    assert.throws(() => target('db'), /ENOENT/)
  }
  assert.is(target('logs'), path)
})

links('a fenced device yields its link to a new volume of the same name', async () => {
  const [old, newer] = [device('ublkb0'), device('ublkb1')]
  const fenced: Served = { volume: 'db', path: old, state: 'fenced' }
  const serving: Served = { volume: 'db', path: newer, state: 'active' }
  for (const served of [
    [fenced, serving],
    [serving, fenced],
  ]) {
    await sync(served)
    assert.is(target('db'), newer)
  }
})

links('a device whose attachment is unknown or fenced is never released to udev', async () => {
  const [fenced, unknown] = [device('ublkb0'), device('ublkb1')]
  await new DeviceLinks(dir).set('guest', fenced, {
    noProbe: true,
    noActivation: true,
    claims: false,
  })
  await sync([
    { volume: 'guest', path: fenced, state: 'fenced' },
    { volume: 'other', path: unknown, state: 'active' },
  ])
  assert.equal(readdirSync(join(dir, '.no-probe')), ['guest', 'other'])
})

links('the volumes in device.no_probe are marked for udev while they are linked', async () => {
  const marked = () => readdirSync(join(dir, '.no-probe'))
  const selective = new DeviceLinks(dir, 'vm-* backup')
  for (const name of ['vm-1', 'backup', 'backup2']) await selective.set(name, `/dev/${name}`)
  assert.equal(marked(), ['backup', 'vm-1'])
  await selective.removeAll('/dev/backup')
  await new DeviceLinks(dir).set('vm-1', '/dev/vm-1')
  assert.equal(marked(), [])
})

links('a volume cannot take the name of the link to a partition', () => {
  assert.throws(() => checkNewVolumeName('db-part1'), /invalid volume name/)
  assert.is(checkNewVolumeName('db-parts'), 'db-parts')
})

links('the origin of a restore is listed as a claimant before its device has started', async () => {
  const attachment = { peer: 1, via: 'ublk' } as VolumeRecord['attachments'][number]
  const attached = (id: number, name: string, more = {}) => ({
    ...makeVolume(id, name),
    attachments: [{ ...attachment, ...more }],
  })
  const others = [attached(3, 'guest', { no_probe: true }), attached(4, 'vm', { via: 'export' })]
  const volumes = [attached(1, 'db'), attached(2, 'restored'), ...others, makeVolume(5, 'idle')]
  const state = { ...emptyState(), volumes }
  const { key, body } = inheritedLineages.write(state, '2', lineageOf(state, 1))
  state.documents = [{ key, body: body!, version: 1, volume: 2 }]
  const copy: Served = { volume_id: 2, volume: 'restored', path: device('ublkb0'), state: 'active' }
  mkdirSync(join(dir, 'run'))
  await devicesThatServe([copy], undefined, state).syncLinks()
  const read = (path: string) => readFileSync(join(dir, path), 'utf8')
  assert.is(read('run/link-claimants'), '1 1 -\n2 1 /sys/class/block/ublkb0\n')
  assert.match(read('.claims/restored'), 'SHOAL_VOLUME_ID=2\n')
})

links.run()
