// Tests which units are started after a volume has come too late for the boot.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { abandonedUnits, parseUnits } from '../../../src/filesystems/boot-units.ts'

/** Returns a unit as `systemctl show` prints it. By default, it has never started. */
function shown(id: string, fields: Record<string, string> = {}): string {
  const all = { Id: id, Names: id, ActiveState: 'inactive', Job: '', ...fields }
  return Object.entries({ InactiveExitTimestampMonotonic: '0', ...all })
    .map(([name, value]) => `${name}=${value}\n`)
    .join('')
}

const active = { ActiveState: 'active', InactiveExitTimestampMonotonic: '5' }
const needsDb = { Requires: 'srv-db.mount' }
const quotedLink = '"dev-shoal-my\\\\x2dluks.device"'
const units = parseUnits(
  [
    shown('multi-user.target', {
      ...active,
      Wants:
        'remote-fs.target db.service app.service stopped.service queued.service unmet.service other.service',
    }),
    shown('remote-fs.target', { Requires: 'srv-db.mount srv-secret.mount' }),
    shown('srv-db.mount', { ...active, Where: '/srv/db' }),
    shown('db.service', needsDb),
    shown('app.service', { BindsTo: 'db.service' }),
    shown('disabled.service', needsDb),
    shown('stopped.service', { ...needsDb, InactiveExitTimestampMonotonic: '7' }),
    shown('queued.service', { ...needsDb, Job: '12' }),
    shown('unmet.service', { ...needsDb, ConditionTimestampMonotonic: '7' }),
    shown('other.service', { Wants: 'srv-db.mount' }),
    shown('srv-secret.mount', { Requires: 'dev-mapper-secret.device', Where: '/srv/secret' }),
    shown('dev-mapper-secret.device', { Requires: 'systemd-cryptsetup@secret.service' }),
    shown('systemd-cryptsetup@secret.service', { BindsTo: quotedLink }),
    shown('dev-shoal-my\\x2dluks.device', {
      ...active,
      Names: quotedLink,
      SysFSPath: '/sys/devices/virtual/block/ublkb1',
    }),
  ].join('\n'),
)
const abandoned = (...subjects: string[]) =>
  abandonedUnits(units, 'multi-user.target', subjects).sort()

test('a mount starts what requires it, unless that is disabled, queued or has run before', () => {
  assert.equal(abandoned('/srv/db'), ['app.service', 'db.service', 'remote-fs.target'])
})

test('a device starts its LUKS device and the mount on that', () => {
  const expected = ['remote-fs.target', 'srv-secret.mount', 'systemd-cryptsetup@secret.service']
  assert.equal(abandoned('ublkb1'), expected)
  assert.equal(abandoned('ublkb2'), [])
})

test('the users of a mount that was added after the boot are left to the operator', () => {
  const started = abandonedUnits(units, 'multi-user.target', ['ublkb1'], ['/srv/secret'])
  assert.equal(started, ['systemd-cryptsetup@secret.service'])
  assert.equal(abandonedUnits(units, 'multi-user.target', ['/srv/db'], ['/srv/db']), [])
})

test('an enabled service that has failed before a mount is started again, unless it is a script', () => {
  const failedAt = (us: string, Type = 'simple') => ({
    ActiveState: 'failed',
    InactiveEnterTimestampMonotonic: us,
    Type,
  })
  const all = parseUnits(
    [
      shown('multi-user.target', { ...active, Wants: 'early.service late.service script.service' }),
      shown('srv-db.mount', { ...active, Where: '/srv/db', ActiveEnterTimestampMonotonic: '50' }),
      shown('early.service', failedAt('40')),
      shown('late.service', failedAt('60')),
      shown('script.service', failedAt('40', 'oneshot')),
      shown('disabled.service', failedAt('40')),
    ].join('\n'),
  )
  assert.equal(abandonedUnits(all, 'multi-user.target', ['/srv/db']), ['early.service'])
  assert.equal(abandonedUnits(all, 'multi-user.target', ['/srv/db'], ['/srv/db']), [])
})

test('nothing is started in rescue mode', () => {
  const started = (fields: Record<string, string>) => {
    const all = [...units, ...parseUnits(shown('rescue.target', fields))]
    return abandonedUnits(all, 'multi-user.target', ['/srv/db']).length
  }
  assert.equal([started(active), started({})], [0, 3])
})

test.run()
