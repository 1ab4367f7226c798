// Kills the command that has begun the rebuild of a cluster, as the end of its terminal does.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('a rebuild whose terminal is closed')
const [old, fresh] = [new Site(), new Site()]
const image = Buffer.alloc(32 * 2 ** 20)

test.after(() => Promise.all([old.down(), fresh.down()]).then(() => undefined))

/** Leaves a target with the backup of a volume, and with a configuration that exports and schedules it. */
async function backUpAndLose(): Promise<void> {
  await createVolume(old.api, 'db', image.length)
  await old.write('db', image, 0, noise(1, image.length))
  await old.api.call('export.create', { body: { volume: 'db', kind: 'nbd' } })
  await old.run('schedule add nightly --all --to nas --every 1d --keep 7d')
  await until('the configuration', async () => {
    const [backup] = await old.api.call('backup.list', { params: { name: 'nas' } })
    const params = { name: 'nas', cluster: backup!.cluster_id }
    return old.api.call('backup_target.configuration', { params }).then(Boolean)
  })
  await old.down()
}

test('the status is not OK until the schedule and the export are back', async () => {
  for (const site of [old, fresh])
    await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  const nas = join(fresh.dir, 'nas')
  mkdirSync(nas)
  for (const site of [old, fresh])
    await site.run(`backup target add nas file://${nas} --no-encrypt`)
  await backUpAndLose()

  const { api } = fresh
  const line = `backup restore nas --cluster --take-over --confirm nas --server ${fresh.peer('p1').server}`
  const command = spawn(shoalPath, line.split(' '), { stdio: ['ignore', 'ignore', 'inherit'] })
  const exit = once(command, 'exit')
  await until('the restore', async () => (await api.call('volume.list')).length > 0)
  command.kill('SIGKILL')
  await exit
  await until('the end of the rebuild', async () => {
    const { restores } = await api.call('backup.status')
    const codes = (await api.call('status.show')).reasons.map(one => one.code)
    return restores.length === 0 && !codes.includes('cluster_restore_incomplete')
  })
  const schedules = (await api.call('named_schedule.list')).map(one => one.name)
  assert.equal(schedules, ['nightly'])
  assert.ok((await api.call('export.list')).some(one => one.volume === 'db' && one.kind === 'nbd'))
  await api.call('export.delete_of_volume', { params: { name: 'db' } })
  await fresh.assertContent('db', image)
})

test.run()
