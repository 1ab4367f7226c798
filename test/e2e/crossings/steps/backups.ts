// The steps for backups and restores. Both clusters use the same two directories, of which `sealed` is
// encrypted.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { propose } from '../../../helpers/cluster/data-socket.ts'
import { goldenKey } from '../../../helpers/fixtures/golden-backups.ts'
import { until } from '../../../helpers/until.ts'
import { checkBytes, expectSame } from '../checks.ts'
import { type ClockedSite, policies } from '../clocked-site.ts'
import { whenIdle, write } from '../io.ts'
import { type Backup, isSecondary, isUsable, remove, type Volume } from '../model.ts'
import { expectRefusal, usesOfContent } from '../refusals.ts'
import { type Request, Requests, request, send } from '../requests.ts'
import { onAny, type Steps, type World } from '../world.ts'
import { purge } from './recycle-bin.ts'

const targets = { plain: null, sealed: goldenKey }
const yearMs = 365 * 86_400_000

/** Adds the targets to both clusters. */
export async function addTargets({ dir, sites }: World): Promise<void> {
  const unset = {
    endpoint: null,
    region: null,
    ca: null,
    access_key_id: null,
    secret_access_key: null,
  }
  for (const [name, key] of Object.entries(targets)) {
    mkdirSync(join(dir, name))
    const body = {
      name,
      url: `file://${join(dir, name)}`,
      key,
      encrypt: key !== null,
      replace: false,
      ...unset,
    }
    for (const site of sites) await site.api.call('backup_target.add', { body })
  }
}

/** Prefers the target of the volume's last backup, so that chains grow. */
function targetFor(world: World, volume: Volume): string {
  if (volume.isEncrypted) return 'sealed'
  const last = world.model.backups.findLast(one => one.volume === volume.name)
  return last && !world.oneIn(4) ? last.target : world.dice.pick(Object.keys(targets))
}

/** Waits until the job of a volume is idle. */
function untilIdle({ site, name }: Volume, target: string): Promise<void> {
  return until(`the backup of ${name}`, async () => {
    const { backups } = await site.api.call('backup.status')
    const job = backups.find(one => one.volume === name && one.target === target)
    if (job?.state === 'idle') return true
    throw new Error(JSON.stringify(job))
  })
}

/** Returns the backups under the volume's name that the model lacks, in the order of the list. */
async function findNew(world: World, volume: Volume, target: string): Promise<Backup[]> {
  const { site, name, content, isEncrypted } = volume
  // The list includes the backups under the volume's former names.
  const known = world.model.backups.filter(one => one.target === target).map(one => one.snapshot)
  const all = await site.api.call('backup.list', {
    params: { name: target },
    query: { volume: name },
  })
  const fields = { target, volume: name, writer: site, wasEncrypted: isEncrypted }
  return all
    .filter(one => !known.includes(one.snapshot))
    .map(({ snapshot }) => ({ ...fields, snapshot, content: Buffer.from(content) }))
}

/** Takes one backup of a volume that is no secondary. */
export async function backUp(
  world: World,
  volume: Volume,
  target = targetFor(world, volume),
  isFull = world.oneIn(3),
): Promise<Backup> {
  world.note('back', volume, `up to ${target}`, isFull ? 'in full' : '')
  await send(volume.site.api, new Requests(volume).backUp(target, isFull))
  await untilIdle(volume, target)
  const added = await findNew(world, volume, target)
  assert.is(added.length, 1, `the request has made ${added.length} backups`)
  world.model.backups.push(...added)
  return added[0]!
}

/** Runs a schedule until it has taken a backup. */
export async function backUpOnSchedule(world: World, volume: Volume): Promise<Backup> {
  const { site, name } = volume
  const target = targetFor(world, volume)
  world.note('schedule backups of', volume, `to ${target}`)
  const times = { every_ms: 2_000, keep_ms: yearMs, full_every_ms: null }
  await site.api.call('backup.schedule', { body: { volume: name, target, limit: null, ...times } })
  await until('a scheduled backup', async () => (await findNew(world, volume, target)).length > 0)
  await site.api.call('backup.unschedule', { params: { volume: name, target } })
  await untilIdle(volume, target)
  const added = await findNew(world, volume, target)
  world.model.backups.push(...added)
  return added.at(-1)!
}

/**
 * Starts a restore. It leaves the choice to the cluster if the backup is the newest of its name. The
 * backups of two clusters have no common order, and a name may have been used by several volumes.
 */
async function startRestore(world: World, backup: Backup, site: ClockedSite, name: string) {
  const { target, volume, content, wasEncrypted } = backup
  const series = world.model.seriesOf(backup)
  const isNewest = series.at(-1) === backup && series.every(one => one.writer === backup.writer)
  const listed = await site.api.call('backup.list', { params: { name: target }, query: { volume } })
  const isOneVolume = listed.every(
    one => one.volume_id === listed[0]!.volume_id && one.volume === volume,
  )
  const snapshot = isNewest && isOneVolume ? null : backup.snapshot
  world.note(
    `restore ${target}/${volume}@${snapshot ?? `newest, ${backup.snapshot},`} as ${site.name}/${name}`,
  )
  const policy = world.dice.pick(policies)
  const body = { target, volume, snapshot, name, policy, skip_damaged: false }
  const started = await site.api.call('backup.restore', { body })
  assert.is(
    started.backup,
    `${target}/${volume}@${backup.snapshot}`,
    `${started.backup} was chosen`,
  )
  const { id } = await site.api.call('volume.show', { params: { name }, query: { usage: false } })
  return world.model.add({ site, id, name, content, isEncrypted: wasEncrypted })
}

/** Starts a restore as release 2.0 does. With a task, that of a damaged backup would be undone at once. */
async function startWithoutTask(world: World, backup: Backup, site: ClockedSite, name: string) {
  const { target, content } = backup
  const input = { params: { name: target }, query: { volume: backup.volume } }
  const listed = await site.api.call('backup.list', input)
  const { volume, chain, sequence, snapshot, size } = listed.find(
    one => one.snapshot === backup.snapshot,
  )!
  const wanted = world.dice.pick(policies)
  const policy = (await site.api.call('policy.list')).find(one => one.name === wanted)!.id
  world.note(`restore ${target}/${volume}@${snapshot} as ${site.name}/${name}`)
  const command = {
    type: 'start_restore',
    volume: { name, size_bytes: size, block_size: 512, policy },
    source: { target, volume, chain, sequence, snapshot, skips_damage: false },
  }
  assert.is(await propose(site.peer(site.entry).dir, command), 'applied')
  const { id } = await site.api.call('volume.show', { params: { name }, query: { usage: false } })
  return world.model.add({ site, id, name, content, isEncrypted: false })
}

/** Waits until the restore into a volume has this state, which is undefined after a success. */
function untilRestore({ site, name }: Volume, wanted: 'failed' | undefined): Promise<void> {
  return until(`the restore of ${name}`, async () => {
    const { restores } = await site.api.call('backup.status')
    const job = restores.find(one => one.volume === name)
    if (job?.state === wanted) return true
    throw new Error(JSON.stringify(job))
  })
}

/** Restores a backup in a random cluster, and keeps the volume if there is room. */
export async function restore(world: World, backup: Backup): Promise<void> {
  const site = world.dice.pick(world.sites)
  const isKept = world.model.room(site) > 0 && world.oneIn(2)
  const name = isKept ? world.dice.pick(world.model.freeNames(site)) : 'scratch'
  const volume = await startRestore(world, backup, site, name)
  await untilRestore(volume, undefined)
  if (isKept) return
  await checkBytes(world, volume)
  await purge(world, volume)
}

/**
 * Damages an increment, so that its restore fails after the full backup has been applied. `meanwhile`
 * gets the incomplete volume. The next backup must not build on the damage.
 */
export async function failRestore(
  world: World,
  volume: Volume,
  meanwhile: (incomplete: Volume) => Promise<void>,
): Promise<void> {
  const { site } = volume
  const target = targetFor(world, volume)
  await write(world, volume, [0, 64 << 10])
  await backUp(world, volume, target, true)
  await write(world, volume, [0, 4096])
  const earlier = dataFiles(world, target)
  const damaged = await backUp(world, volume, target, false)
  const path = dataFiles(world, target).find(one => !earlier.includes(one))!
  world.note(`damage ${damaged.snapshot}`)
  writeFileSync(path, readFileSync(path).reverse())
  const incomplete = await startWithoutTask(world, damaged, site, 'scratch')
  await untilRestore(incomplete, 'failed')
  await meanwhile(incomplete)
  const cancel = request('backup.cancel', { body: { volume: incomplete.name } })
  const abandon = world.dice.pick<Request>([cancel, new Requests(incomplete).purge()])
  world.note(`abandon the restore with ${abandon.name}`)
  await whenIdle(() => send(site.api, abandon))
  remove(world.model.volumes, incomplete)
  await restore(world, await backUp(world, volume, target, false))
  await deleteBackup(world, damaged)
}

function dataFiles({ dir }: World, target: string): string[] {
  const entries = readdirSync(join(dir, target, 'data'), { recursive: true, withFileTypes: true })
  return entries.filter(one => one.isFile()).map(one => join(one.parentPath, one.name))
}

async function expectReserved(world: World, volume: Volume) {
  for (const wanted of usesOfContent(new Requests(volume), volume))
    await expectRefusal(world, volume.site.api, wanted)
}

/** Deletes a backup with the later ones of its chain. All others must remain. */
async function deleteBackup(world: World, backup: Backup) {
  const { model } = world
  const { target, volume, snapshot, writer } = backup
  world.note(`delete ${target}/${volume}@${snapshot}`)
  const list = () => writer.api.call('backup.list', { params: { name: target } })
  const before = await list()
  const { chain, sequence } = before.find(one => one.snapshot === snapshot)!
  const gone = before.filter(one => one.chain === chain && one.sequence >= sequence)
  await writer.api.call('backup.delete', { body: { target, volume, snapshot, dry_run: false } })
  model.backups = model.backups.filter(one => gone.every(other => other.snapshot !== one.snapshot))
  expectSame(
    `the backups in ${target}`,
    (await list()).map(one => [one.volume, one.snapshot, one.state]),
    model.backups.filter(one => one.target === target).map(one => [one.volume, one.snapshot, 'ok']),
  )
}

async function restoreAny(world: World) {
  const backup = world.anyOf(world.model.backups)
  if (!backup) return false
  const taken = world.anyVolume()
  if (taken) {
    const { target, volume, snapshot } = backup
    const body = { target, volume, snapshot, name: taken.name, policy: 'two', skip_damaged: false }
    await expectRefusal(world, taken.site.api, request('backup.restore', { body }), ['exists'])
  }
  return restore(world, backup)
}

/** Deletes random backups, until few enough are left for a short run. */
async function pruneBackups(world: World) {
  if (world.model.backups.length === 0) return false
  do await deleteBackup(world, world.dice.pick(world.model.backups))
  while (world.model.backups.length > 20)
  return true
}

const isOwn = (volume: Volume) => !isSecondary(volume)

/** The steps of this feature. */
export const backupSteps: Steps = {
  backUp: [3, onAny(isOwn, backUp)],
  backUpAndRestore: [
    2,
    onAny(isOwn, async (world, one) => restore(world, await backUp(world, one))),
  ],
  scheduledBackup: [1, onAny(isOwn, backUpOnSchedule)],
  restoreBackup: [3, restoreAny],
  damagedBackup: [
    1,
    onAny(isUsable, (world, volume) =>
      failRestore(world, volume, one => expectReserved(world, one)),
    ),
  ],
  deleteBackup: [2, pruneBackups],
}
