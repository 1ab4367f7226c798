// Runs named schedules and group backups in a real cluster of three peers: retention, a freeze that is not
// possible, a target that fails, and the loss of the leader.
import { mkdirSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('named schedules')
const site = new Site()
const MiB = 2 ** 20
const nas = join(site.dir, 'nas')

const list = () => site.api.call('backup.list', { params: { name: 'nas' } })
const hasEvent = async (code: string) =>
  (await site.api.call('event.list')).some(one => one.code === code)
const codes = async () => (await site.api.call('status.show')).reasons.map(one => one.code)
const stateOf = async (name: string) =>
  (await site.api.call('named_schedule.coverage')).find(one => one.volume === name)!.state
const releaseAll = () =>
  site.api.call('named_schedule.release', { body: { volumes: [], dry_run: false } })
const untilIdle = () =>
  until('the backups', async () =>
    (await site.api.call('backup.status')).backups.every(one => one.state === 'idle'),
  )

before(test, async () => {
  await site.up('--disk-size', '256MiB', '--no-volume')
  mkdirSync(nas)
  await site.run(`backup target add nas file://${nas} --no-encrypt`)
  for (const name of ['data', 'wal', 'other']) await createVolume(site.api, name, MiB)
  for (const name of ['data', 'wal']) await site.run(`volume label ${name} app=shop`)
})
test.after(() => site.down())

test('adding and removing a schedule can be repeated, and mistakes are refused', async () => {
  const add = 'schedule add night --all --every 1d --at 02:30 --time-zone Asia/Tokyo --keep 7d'
  assert.match(await site.run(`${add} --dry-run`), 'of data, wal, other')
  assert.not.match(await site.run(add), 'unchanged')
  assert.match(await site.run(add), 'is unchanged')
  assert.match(await site.run('schedule list'), /night +snapshots +all +3 .*T17:30:00Z/)
  await site.run(`${add} --to nowhere`, exitCode.notFound)
  await site.run(`${add} --limit 1MiB`, exitCode.usage)
  await until('the snapshots', async () => (await stateOf('other')) === 'ok')
  assert.match(await site.run('schedule remove night'), 'removed')
  assert.match(await site.run('schedule remove night'), 'nothing was changed')
  assert.match(await site.run('schedule list --problems'), /other +lost/)
  await releaseAll()
  assert.match(await site.run('schedule list --problems'), /other +unprotected/)
  assert.match((await site.snapshotsOf('other')).join(), /^night-\d{8}-\d{6}$/)
})

test('no caller can queue a backup with a label', async () => {
  const labels = { 'shoal.backup-target': 'nas' }
  const body = { snapshots: ['other@x'], keep_ms: null, lock_ms: null, freeze: false, labels }
  await failure(site.api.call('snapshot.create', { body }), 'usage')
})

test('group snapshots are thinned out, and are taken although a volume cannot be frozen', async () => {
  const isWarned = async () =>
    (await site.api.call('status.show')).reasons.some(one => one.code === 'schedule_not_frozen')
  await site.withExport('data', async () => {
    await site.run('schedule add often --label app --group --freeze --every 2s --keep 4s')
    await until('the event', () => hasEvent('schedule_not_frozen'))
    await until('the warning', isWarned)
  })
  await until('the end of the warning', async () => !(await isWarned()))
  const own = async (name: string) =>
    (await site.snapshotsOf(name)).filter(one => /^often/.test(one))
  const [first] = await own('data')
  await until('the expiry', async () => !(await own('data')).includes(first!))
  await site.run('schedule remove often')
  await releaseAll()
  await until('equal snapshots', async () => `${await own('data')}` === `${await own('wal')}`)
  assert.ok((await own('wal')).length >= 2)
})

test('a manual group backup is restored together, or not at all', async () => {
  const image = Buffer.alloc(MiB)
  await site.write('wal', image, 0, noise(1, 8192))
  await site.run('backup create data wal --to nas --freeze --wait')
  await site.write('wal', Buffer.alloc(MiB), 0, noise(2, 8192))
  await site.backUp('wal', 'nas')
  await createVolume(site.api, 'wal-x', MiB)
  const refusal = await site.run('backup restore nas/wal --group --suffix -new', exitCode.conflict)
  const [, group] = /to restore the older one: shoal backup restore (\S+)/.exec(refusal)!
  assert.match(
    await site.run(`backup restore ${group} --group --suffix -x`, exitCode.conflict),
    'exists',
  )
  assert.not((await site.api.call('volume.list')).some(one => one.name === 'data-x'))
  await site.run(`backup restore ${group} --group --suffix -new --wait`)
  await site.assertContent('wal-new', image)
  await site.run(`backup restore ${group} --group --rollback --wait`)
  await site.assertContent('wal', image)
})

test('a failing target is reported, and its queue does not grow', async () => {
  renameSync(nas, `${nas}.away`)
  const add = 'schedule add shop --label app --group --to nas --every 2s --keep 4s --full-every 2s'
  assert.match(await site.run(add, exitCode.usage), 'cannot check which backups would expire')
  await site.run(`${add} --confirm shop`)
  await until('the failure', async () => (await stateOf('data')) === 'failing')
  assert.ok((await codes()).includes('backup_failed'))
  const own = async () => (await site.snapshotsOf('data')).filter(one => /^backup/.test(one))
  const shortQueue = async () => {
    let names: string[] = []
    await until('only the base, the running snapshot and the newest', async () => {
      names = await own()
      return names.length === 3
    })
    return names
  }
  const held = await shortQueue()
  // Another schedule with the same interval shows that three more have passed.
  await site.run('schedule add --volume other --every 2s --keep 1m')
  const ticks = async () => (await site.snapshotsOf('other')).filter(one => /^auto/.test(one))
  await until('more intervals', async () => (await ticks()).length > 3)
  await site.run('schedule remove other@2s')
  const later = await shortQueue()
  assert.equal(later.slice(0, 2), held.slice(0, 2))
  assert.is.not(later[2], held[2], 'a newer snapshot replaces the waiting one')
  renameSync(`${nas}.away`, nas)
  await until('the retention', () => hasEvent('backups_expired'))
})

test('the schedule continues after the loss of the leader', async () => {
  const { leader } = (await site.api.call('status.show')).cluster
  site.entry = site.peers.find(one => one.name !== leader)!.name
  await site.killAtOnce(leader!)
  const killedAt = new Date().toISOString()
  await until('a group', async () => {
    const later = (await list()).filter(one => one.group_size === 2 && one.taken_at! > killedAt)
    return [...Map.groupBy(later, one => one.snapshot).values()].some(all => all.length === 2)
  })
  await site.run('schedule remove shop')
  await untilIdle()
  await site.act('start', leader!)
})

test('a renamed volume is restored only under its new name', async () => {
  await site.backUp('other', 'nas')
  await site.run('volume rename other another')
  await site.backUp('another', 'nas')
  assert.match(await site.run('backup restore nas --all'), /\nother +- +renamed: it became another/)
})

test('the removal of a schedule names the backups that lose its limit', async () => {
  await createVolume(site.api, 'large', 16 * MiB)
  await site.write('large', Buffer.alloc(16 * MiB), 0, noise(1, 16 * MiB))
  await site.run('schedule add slow --volume large --to nas --every 1d --keep 7d --limit 64KiB')
  await until('the upload', async () => (await site.run('task list')).includes('backup-large@nas'))
  assert.match(await site.run('schedule remove slow'), 'unfinished backups of large continue')
})

test.run()
