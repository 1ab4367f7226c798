// Checks in a real cluster of one peer that backups restore what they claim: across corrections of the
// time, with damaged objects, without the target's marker, and beside a file server that hangs.
import { randomBytes } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import {
  type BackupId,
  manifestKey,
  partPrefix,
} from '../../../src/services/protection/backups/format/layout.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { askData, propose } from '../../helpers/cluster/data-socket.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { outcomeOf, volumesLike } from '../../helpers/scenarios/tasks.ts'
import { until } from '../../helpers/until.ts'

type Backup = Reply<'backup.list'>[number]

const test = suite('backup integrity')
const site = new Site()
const [KiB, MiB, dayMs] = [2 ** 10, 2 ** 20, 86_400_000]
const directory = join(site.dir, 'nas')

async function addTarget(name: string): Promise<void> {
  mkdirSync(join(site.dir, name))
  await site.run(`backup target add ${name} file://${join(site.dir, name)} --no-encrypt`)
}

const list = (volume: string) =>
  site.api.call('backup.list', { params: { name: 'nas' }, query: { volume } })
const jobOf = async (volume: string) =>
  (await site.api.call('backup.status')).backups.find(one => one.volume === volume)!
const restoreOf = async (name: string) =>
  (await site.api.call('backup.status')).restores.find(one => one.volume === name)
const codes = async () => (await site.api.call('status.show')).reasons.map(one => one.code)
const clusterState = () => askData<ClusterState>(site.peer('p1').dir, 'state.get')

function startRestore(volume: string, snapshot: string | null, name: string, skips = false) {
  const body = { target: 'nas', volume, snapshot, name, policy: null, skip_damaged: skips }
  return site.api.call('backup.restore', { body })
}

async function backUpFully(volume: string): Promise<string> {
  await site.api.call('backup.create', { body: { volume, target: 'nas', full: true, limit: null } })
  await until('the backup', async () => (await jobOf(volume)).state === 'idle')
  return (await jobOf(volume)).last!.snapshot
}

/** Flips a bit in the first part of a backup. A second call repairs it. */
async function flipBit(volume: string, snapshot: string): Promise<void> {
  const { chain, sequence, identity } = (await list(volume)).find(one => one.snapshot === snapshot)!
  const folder = join(directory, 'data', volume, chain, `00000${sequence}.${identity}`)
  const path = join(folder, readdirSync(folder)[0]!)
  const bytes = readFileSync(path)
  bytes[1000]! ^= 1
  writeFileSync(path, bytes)
}

async function correctTime(by_ms: number): Promise<void> {
  const expected = (await clusterState()).clock.steps
  const command = { type: 'step_time', kind: 'correct', by_ms, expected }
  assert.is(await propose(site.peer('p1').dir, command), 'applied')
}

before(test, async () => {
  // The last test needs the disk's copy of the cluster state, which gets 1/4096 of the disk.
  await site.up('--peers', '1', '--disk-size', '1GiB', '--no-volume')
  await addTarget('nas')
})
test.after(() => site.down())

test('the first backup after a pause deletes nothing, and retention reports what it deletes', async () => {
  await createVolume(site.api, 'paused', MiB)
  const backUp = () => site.backUpAsScheduled(['paused'], 'nas', true)
  const old = [await backUp(), await backUp()]
  const { started_at } = (await jobOf('paused')).last!
  await until('a pause', () => Date.now() > Date.parse(started_at) + 3_000)
  const rules = { every_ms: 365 * dayMs, keep_ms: 1_000, full_every_ms: 1_000, limit: null }
  await site.api.call('backup.schedule', { body: { volume: 'paused', target: 'nas', ...rules } })
  const newest = await site.backUp('paused', 'nas')
  assert.equal(
    (await list('paused')).map(one => one.snapshot),
    [...old, newest],
  )
  const body = { volume: 'paused', target: 'nas', ...rules, every_ms: 1_000 }
  await site.api.call('backup.schedule', { body })
  await site.run('schedule release paused --confirm paused')
  await until('the expiry', async () =>
    (await site.api.call('event.list')).some(one => one.code === 'backups_expired'),
  )
  await site.api.call('backup.unschedule', { params: { volume: 'paused', target: 'nas' } })
  await until('the last backup', async () => (await jobOf('paused')).state === 'idle')
  const left = await list('paused')
  assert.ok(left.length >= 3 && left[0]!.snapshot !== old[0])
})

test('a pinned backup cannot be deleted, and a dry run shows what a retention keeps', async () => {
  const [first] = await list('paused')
  await site.run(`backup pin ${first!.name}`)
  const body = { target: 'nas', volume: 'paused', snapshot: null, dry_run: false }
  assert.match(
    (await failure(site.api.call('backup.delete', { body }), 'refused')).message,
    'pinned',
  )
  const rules = '--every 1s --keep 1s,2d --keep-min 1'
  const plan = await site.run(`schedule add --volume paused --to nas ${rules} --dry-run`)
  assert.match(plan, new RegExp(`${first!.name} +keep +pinned`))
  assert.is((await jobOf('paused')).schedule, null)
  const selector = { target: 'nas', volume: 'paused', snapshot: first!.snapshot }
  await site.api.call('backup.pin', { body: { ...selector, pinned: false } })
  await until('the deletion', () => site.api.call('backup.delete', { body }).then(Boolean))
  assert.equal(await list('paused'), [])
})

test('a restore that meets damage marks the backups, raises an alert and ends the chain', async () => {
  const image = Buffer.alloc(8 * MiB)
  await createVolume(site.api, 'db', image.length)
  await site.write('db', image, 0, noise(1, MiB))
  await site.backUp('db', 'nas')
  await site.write('db', image, 4 * MiB, noise(2, 64 * KiB))
  const damaged = await site.backUp('db', 'nas')
  await site.write('db', image, 4 * MiB, noise(3, 16 * KiB))
  const later = await site.backUp('db', 'nas')
  await flipBit('db', damaged)
  const { error } = await outcomeOf(site.api, (await startRestore('db', later, 'undone')).task!)
  assert.match(error!.hint!, '--skip-damaged')
  assert.equal(await volumesLike(site, 'undone'), [])
  const states = async () => (await list('db')).map(one => `${one.sequence} ${one.state}`)
  assert.ok((await codes()).includes('backup_damaged'))
  await site.backUp('db', 'nas')
  assert.equal(await states(), ['0 ok', '1 damaged', '2 damaged', '0 ok'])

  // The damaged part covers the whole volume, but changed only 64 KiB, of which 16 were overwritten.
  await startRestore('db', later, 'rest', true)
  await until('the restore', async () => (await restoreOf('rest'))?.state === 'incomplete')
  const [offset, length] = [4 * MiB + 16 * KiB, 48 * KiB]
  assert.equal((await restoreOf('rest'))!.missing, [{ offset, length }])
  await site.assertContent('rest', Buffer.from(image).fill(0, offset, offset + length))

  await flipBit('db', damaged)
  await site.run('backup verify nas/db')
  assert.equal(await states(), ['0 ok', '1 ok', '2 ok', '0 ok'])
  assert.not((await codes()).includes('backup_damaged'))
})

test('deleting the backups in which a verification has found damage ends the alert', async () => {
  const { snapshot } = (await list('db'))[2]!
  await flipBit('db', snapshot)
  const selector = { target: 'nas', volume: 'db', snapshot }
  const { damaged } = await site.api.call('backup.verify', { body: selector })
  assert.equal(damaged, [{ offset: 4 * MiB, length: 16 * KiB }])
  assert.ok((await codes()).includes('backup_damaged'))
  await site.api.call('backup.delete', { body: { ...selector, dry_run: false } })
  assert.not((await codes()).includes('backup_damaged'))
})

test('a periodic verification finds damage, and tests a restore of the newest backup', async () => {
  const { snapshot } = (await list('db'))[1]!
  await flipBit('db', snapshot)
  const newest = await site.backUp('db', 'nas')
  await site.run('backup verify nas --every 1d --restore')
  await until(
    'the pass',
    async () => (await site.api.call('backup.status')).verifications[0]!.finished_at !== null,
  )
  assert.equal(
    (await list('db')).map(one => [
      one.state,
      one.verified_at !== null,
      one.tested_at && one.snapshot,
    ]),
    [
      ['ok', true, null],
      ['damaged', false, null],
      ['ok', true, null],
      ['ok', true, newest],
    ],
  )
  assert.ok((await codes()).includes('backup_damaged'))
  assert.not((await site.api.call('volume.list')).some(one => one.name.startsWith('test-restore')))
  await flipBit('db', snapshot)
})

test('a test restore finds a backup whose objects are intact, but whose content is wrong', async () => {
  await createVolume(site.api, 'forged', MiB)
  await site.write('forged', Buffer.alloc(MiB), 0, noise(4, 64 * KiB))
  await site.backUp('forged', 'nas')
  await site.write('forged', Buffer.alloc(MiB), 0, noise(5, 4 * KiB))
  await site.backUp('forged', 'nas')
  await site.backUp('forged', 'nas')
  // The third backup takes the place of the second, whose change is then lost.
  const [full, second, third] = (await list('forged')) as [Backup, Backup, Backup]
  const pathOf = (id: BackupId) => join(directory, manifestKey(id))
  const dataOf = (id: BackupId) => join(directory, partPrefix(id, third.identity!))
  const moved = { ...third, sequence: 1 }
  const manifest = JSON.parse(readFileSync(pathOf(third), 'utf8'))
  writeFileSync(pathOf(moved), JSON.stringify({ ...manifest, sequence: 1, from: full.identity }))
  renameSync(dataOf(third), dataOf(moved))
  for (const id of [second, third]) rmSync(pathOf(id))
  const body = { target: 'nas', volume: 'forged', snapshot: null }
  assert.ok((await site.api.call('backup.verify', { body })).ok)
  assert.match(
    await site.run('backup verify nas/forged --restore', exitCode.wouldLose),
    'is damaged',
  )
  assert.not((await site.api.call('backup.verify', { body })).ok)
  await failure(startRestore('forged', null, 'wrong'), 'would_lose_data')
})

test('the disappearance of all backups of a volume fails the verification, and is reported', async () => {
  await addTarget('wiped')
  await createVolume(site.api, 'gone', MiB)
  const rules = { every_ms: 365 * dayMs, keep_ms: 730 * dayMs, full_every_ms: null, limit: null }
  await site.api.call('backup.schedule', { body: { volume: 'gone', target: 'wiped', ...rules } })
  await until('the first backup', async () => (await jobOf('gone')).last !== null)
  for (const folder of ['manifests', 'data'])
    rmSync(join(site.dir, 'wiped', folder), { recursive: true })
  const body = { every_ms: 365 * dayMs, limit: null, restores: false }
  await site.api.call('backup_target.verify', { params: { name: 'wiped' }, body })
  const pass = async () =>
    (await site.api.call('backup.status')).verifications.find(one => one.target === 'wiped')!
  await until('the end of an attempt', async () => (await pass()).state !== 'running')
  assert.match((await pass()).error?.message ?? '', /wiped\/gone@.* has disappeared/)
  assert.ok((await codes()).includes('backup_unverified'))
  await site.backUp('gone', 'wiped')
  // The backups under a former name have not disappeared.
  await site.api.call('volume.rename', { params: { name: 'gone' }, body: { name: 'back' } })
  await until('the pass', async () => (await pass()).state === 'idle')
  await site.backUp('back', 'wiped')
  const events = await site.api.call('event.list')
  assert.is(
    events.filter(one => one.code === 'backup_missing' && one.message.includes('wiped/')).length,
    1,
  )
})

test('all volumes of a target are restored with their settings, although one is damaged', async () => {
  await addTarget('whole')
  const image = Buffer.alloc(MiB)
  for (const name of ['kept', 'lost', 'spoilt']) await createVolume(site.api, name, MiB)
  await site.write('lost', image, 0, noise(6, 8 * KiB))
  const recordOf = async (name: string) =>
    (await clusterState()).volumes.findLast(one => one.name === name)!
  const volume = (await recordOf('lost')).id
  const schedule = {
    every_ms: 365 * dayMs,
    keep_ms: 730 * dayMs,
    full_every_ms: dayMs,
    limit: null,
  }
  for (const command of [
    { type: 'set_labels', snapshot: null, changes: { team: 'a', 'csi.name': 'b' } },
    { type: 'set_volume_limits', limits: { iops_max: 5_000, bandwidth_max: null } },
    { type: 'set_volume_weight', weight: 7 },
    { type: 'set_shared', shared: true },
  ])
    assert.is(await propose(site.peer('p1').dir, { ...command, volume }), 'applied')
  const daily = { every_ms: dayMs, keep: [{ period_ms: dayMs, count: 2 }] }
  await site.api.call('schedule.add', { params: { name: 'lost' }, body: daily })
  await site.api.call('volume.set', { params: { name: 'lost' }, body: { thick: true } })
  await site.api.call('backup.schedule', { body: { volume: 'lost', target: 'whole', ...schedule } })
  for (const name of ['kept', 'lost', 'spoilt']) await site.backUp(name, 'whole')
  const settingsOf = async (name: string) => {
    const { labels, limits, weight, is_thick, shared } = await recordOf(name)
    const schedules = await site.api.call('schedule.list', { query: { volume: name } })
    return {
      labels,
      limits,
      weight,
      is_thick,
      shared,
      schedules: schedules.map(({ volume: _, ...schedule }) => schedule),
      backups: (await jobOf(name)).schedule,
    }
  }
  const original = await settingsOf('lost')
  for (const name of ['lost', 'spoilt']) await site.api.call('volume.delete', { params: { name } })
  rmSync(join(site.dir, 'whole/data/spoilt'), { recursive: true })
  const report = await site.run(
    'backup restore whole --all --with-settings --wait',
    exitCode.failed,
  )
  assert.match(report, /kept +- +exists\nlost .* restored\nspoilt +- +failed: .* is damaged/)
  assert.equal(await settingsOf('lost'), original)
  await site.assertContent('lost', image)
  await site.run('backup restore whole/lost copy --with-settings')
  assert.equal((await recordOf('copy')).labels, { team: 'a' })
})

test('a backup whose manifest is damaged is restored with the settings of the one before', async () => {
  await createVolume(site.api, 'torn', MiB)
  await site.write('torn', Buffer.alloc(MiB), 0, noise(8, 64 * KiB))
  await site.api.call('volume.label', { params: { name: 'torn' }, body: { labels: { team: 'b' } } })
  const rules = { every_ms: 365 * dayMs, keep_ms: 730 * dayMs, full_every_ms: null, limit: null }
  await site.api.call('backup.schedule', { body: { volume: 'torn', target: 'nas', ...rules } })
  await until('the first backup', async () => (await jobOf('torn')).last !== null)
  await site.backUp('torn', 'nas')
  const [full, last] = (await list('torn')) as [Backup, Backup]
  writeFileSync(join(directory, manifestKey(last)), '{')
  await flipBit('torn', full.snapshot)
  const source = { target: 'nas', volume: 'torn', snapshot: null }
  const body = { ...source, name: 'mended', policy: null, skip_damaged: true, with_settings: true }
  await site.api.call('backup.restore', { body })
  await until('the restore', async () => (await restoreOf('mended'))?.state === 'incomplete')
  const { labels } = await site.api.call('volume.show', { params: { name: 'mended' } })
  assert.equal(labels, { team: 'b' })
  // Its gaps must not become the newest backup before the operator has accepted them.
  assert.is((await jobOf('mended')).state, 'suspended')
  await site.api.call('backup.cancel', { body: { volume: 'mended' } })
  await until('its backup', async () => (await jobOf('mended')).last !== null)
  writeFileSync(join(directory, manifestKey(full)), '{')
  await failure(site.api.call('backup.restore', { body: { ...body, name: 'bare' } }), 'not_found')
})

test('--from-cluster restores all volumes although another cluster has newer backups', async () => {
  await addTarget('joint')
  const image = Buffer.alloc(MiB)
  await createVolume(site.api, 'twice', MiB)
  await site.write('twice', image, 0, noise(7, 8 * KiB))
  await site.backUp('twice', 'joint')
  await site.api.call('volume.delete', { params: { name: 'twice' } })
  const [own] = (await site.api.call('backup.list', { params: { name: 'joint' } })) as [Backup]
  // Another cluster of the same name has started a later chain, which has no data.
  const other = { chain: '20990101-000000-0123abcd-0000', snapshot: 'backup-20990101-000000-0000' }
  const pathOf = (id: BackupId) => join(site.dir, 'joint', manifestKey(id))
  const manifest = JSON.parse(readFileSync(pathOf(own), 'utf8'))
  mkdirSync(dirname(pathOf({ ...own, ...other })))
  writeFileSync(pathOf({ ...own, ...other }), JSON.stringify({ ...manifest, ...other }))
  const command = 'backup restore joint --all --wait'
  assert.match(
    await site.run(command, exitCode.failed),
    `--from-cluster with one of ${own.cluster_id}`,
  )
  await site.run(`${command} --from-cluster ${own.cluster}`, exitCode.conflict)
  await site.run(`${command} --from-cluster ${own.cluster_id}`)
  await site.assertContent('twice', image)
})

test('the parts of a restore are applied in the order of their backups', async () => {
  const image = Buffer.alloc(8 * MiB)
  await createVolume(site.api, 'parts', image.length)
  // This limit makes parts of 1 MiB, and costs no time because the data is compressible.
  const body = { volume: 'parts', target: 'nas', full: false, limit: 512 * KiB }
  for (const [fill, start] of [
    [1, 0],
    [2, 5 * MiB],
  ] as const) {
    await site.write('parts', image, start, Buffer.alloc(image.length - start, fill))
    await site.api.call('backup.create', { body })
    await until('the backup', async () => (await jobOf('parts')).state === 'idle')
  }
  const [full, last] = (await list('parts')) as [Backup, Backup]
  assert.ok(readdirSync(join(directory, partPrefix(full, full.identity!))).length >= 8)
  assert.is(last.sequence, 1)
  await site.restore('nas', 'parts', last.snapshot, 'joined')
  await site.assertContent('joined', image)
})

test('a backup is restored into its volume as a snapshot or a rollback, and a failure undoes that', async () => {
  const old = Buffer.alloc(2 * MiB)
  await createVolume(site.api, 'live', old.length)
  await site.write('live', old, 0, noise(9, 64 * KiB))
  const snapshot = await site.backUp('live', 'nas')
  const now = Buffer.from(old)
  await site.write('live', now, MiB, noise(10, 8 * KiB))
  // Without a change of its data, a rollback would not need the part that is damaged below.
  await site.write('live', now, 0, noise(11, 4 * KiB))
  await startRestore('live', null, 'live@then')
  await until('the restore', async () => !(await restoreOf('live')))
  await site.assertContent('live@then', old)

  await flipBit('live', snapshot)
  const source = { target: 'nas', volume: 'live', snapshot }
  const body = { ...source, name: 'live', rollback: true, policy: null, skip_damaged: false }
  await site.withExport('live', () => failure(site.api.call('backup.restore', { body }), 'busy'))
  const { task } = await site.api.call('backup.restore', { body })
  assert.is((await outcomeOf(site.api, task!)).state, 'failed')
  await site.assertContent('live', now)

  await flipBit('live', snapshot)
  const [, saved] = /content is (\S+)/.exec(
    await site.run('backup restore nas/live live --rollback --wait'),
  )!
  await site.assertContent('live', old)
  await site.assertContent(saved!, now)
  await site.api.call('backup.verify', { body: source })
})

test('a backup that someone else deletes during its restore is not called damaged', async () => {
  await addTarget('shared')
  await createVolume(site.api, 'pruned', 32 * MiB)
  await site.write('pruned', Buffer.alloc(32 * MiB), 0, randomBytes(32 * MiB))
  const snapshot = await site.backUp('pruned', 'shared')
  const source = { target: 'shared', volume: 'pruned', snapshot }
  const body = { ...source, name: 'late', policy: null, skip_damaged: false }
  const { task } = await site.api.call('backup.restore', { body })
  for (const folder of ['manifests', 'data'])
    rmSync(join(site.dir, 'shared', folder, 'pruned'), { recursive: true })
  const { error } = await outcomeOf(site.api, task!)
  assert.match(error!.message, 'has been deleted during its restore')
  await site.run('volume delete pruned --purge --confirm pruned')
  await site.run('backup target remove shared')
})

test('a restore that cannot fit is refused before it fills the pool', async () => {
  const path = join(directory, manifestKey((await list('live'))[0]!))
  const manifest = JSON.parse(readFileSync(path, 'utf8'))
  assert.is(manifest.data_bytes, 64 * KiB)
  writeFileSync(path, JSON.stringify({ ...manifest, data_bytes: 1024 * MiB }))
  for (const name of ['huge', 'live@huge'])
    await failure(startRestore('live', null, name), 'no_space')
})

test('a named schedule backs up a labelled group at one instant, and it is restored together', async () => {
  await addTarget('shop')
  const images = { data: Buffer.alloc(MiB), wal: Buffer.alloc(MiB) }
  const label = (name: string) =>
    site.api.call('volume.label', { params: { name }, body: { labels: { app: 'shop' } } })
  const coverage = async (name: string) =>
    (await site.api.call('named_schedule.coverage')).find(one => one.volume === name)!.state
  for (const [name, image] of Object.entries(images)) {
    await createVolume(site.api, name, MiB)
    await site.write(name, image, 0, noise(name.length, 8 * KiB))
  }
  await label('data')
  await site.run('schedule add shop --label app=shop --group --to shop --every 52w --keep 104w')
  await until('the first backup', async () => (await coverage('data')) === 'ok')
  assert.is(await coverage('wal'), 'unprotected')
  await label('wal')
  const listed = () => site.api.call('backup.list', { params: { name: 'shop' } })
  await until('the group', async () => (await listed()).length === 3)
  const [, data, wal] = (await listed()) as [Backup, Backup, Backup]
  assert.equal([data.sequence, data.group_size, data.taken_at], [1, 2, wal.taken_at])
  await failure(site.api.call('backup_target.remove', { params: { name: 'shop' } }), 'busy')
  await site.api.call('named_schedule.remove', { params: { name: 'shop' } })
  await site.run('backup restore shop/wal --group --suffix -2 --wait')
  for (const [name, image] of Object.entries(images)) await site.assertContent(`${name}-2`, image)
  await site.api.call('backup.pin', {
    body: { target: 'shop', volume: 'wal', snapshot: null, pinned: true },
  })
  assert.equal(
    (await listed()).map(one => one.pinned),
    [false, true, true],
  )
})

test('a target without its marker is still restored from', async () => {
  rmSync(join(directory, 'shoal-target.json'))
  await site.restore('nas', 'db', (await list('db'))[0]!.snapshot, 'unmarked')
})

test('a file server that hangs delays no backup to another target', async () => {
  await addTarget('hung')
  // Opening a FIFO blocks like any call on such a server.
  const marker = join(site.dir, 'hung/shoal-target.json')
  rmSync(marker)
  await tool('mkfifo', marker)
  const volumes = ['h1', 'h2', 'h3', 'h4']
  for (const volume of volumes) {
    await createVolume(site.api, volume, MiB)
    const body = { volume, target: 'hung', full: false, limit: null }
    await site.api.call('backup.create', { body })
  }
  await site.backUp('db', 'nas')
  for (const volume of volumes) await site.api.call('backup.cancel', { body: { volume } })
  await site.api.call('backup_target.remove', { params: { name: 'hung' } })
  await failure(site.api.call('backup.list', { params: { name: 'hung' } }), 'not_found')
})

test('after a correction of the time, the last backup is the newest and the schedule continues', async () => {
  const image = Buffer.alloc(MiB)
  await createVolume(site.api, 'clock', image.length)
  const rules = { every_ms: dayMs, keep_ms: 30 * dayMs, full_every_ms: null, limit: null }
  const taken: string[] = []
  for (const [round, days] of [400, -400, -400, 400].entries()) {
    await correctTime(days * dayMs)
    await site.write('clock', image, round * 4096, noise(round, round === 0 ? 64 * KiB : 4096))
    taken.push(await (round === 2 ? backUpFully('clock') : site.backUp('clock', 'nas')))
    assert.is((await startRestore('clock', null, `at${round}`)).backup, `nas/clock@${taken.at(-1)}`)
    await until('the restore', async () => !(await restoreOf(`at${round}`)))
  }
  await site.assertContent('at3', image)
  assert.equal(
    (await list('clock')).map(one => one.snapshot),
    taken,
  )
  await site.api.call('backup.schedule', { body: { volume: 'clock', target: 'nas', ...rules } })
  for (const days of [-3, 3]) {
    await correctTime(days * dayMs)
    // The correction bypasses the control process, which may still answer from the state before it.
    await until('a next backup within a day', async () => {
      const [{ state, next_at }, { time_ms }] = [await jobOf('clock'), await clusterState()]
      return state === 'idle' && Math.abs(Date.parse(next_at!) - time_ms) <= dayMs
    })
  }
})

test('a rescue does not call the volume of an unfinished restore complete', async () => {
  const { chain, sequence, snapshot, size } = (await list('db'))[1]!
  await flipBit('db', snapshot)
  // With a task, the restore of a damaged backup would be undone at once.
  const { policy } = (await clusterState()).volumes.find(one => one.name === 'db')!
  const command = {
    type: 'start_restore',
    volume: { name: 'half', size_bytes: size, block_size: 512, policy },
    source: { target: 'nas', volume: 'db', chain, sequence, snapshot, skips_damage: false },
  }
  assert.is(await propose(site.peer('p1').dir, command), 'applied')
  await until('the failure', async () => (await restoreOf('half'))?.state === 'failed')
  await waitForStateBackups(site)
  await site.killAtOnce('p1')
  const disk = join(site.peer('p1').dir, 'disks/disk1')
  const { code, stdout } = await runShoal(['rescue', 'extract', disk, '--volume=half', '--dry-run'])
  assert.match(stdout, `its restore from nas/db@${snapshot} had not finished`)
  assert.is(code, 10)
})

test.run()
