// Changes the name, the schedule and the target of a volume that already has backups.
import { mkdirSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { until } from '../../helpers/until.ts'

const test = suite('changes around backups')
const site = new Site()
const list = () => site.api.call('backup.list', { params: { name: 'nas' } })
const rename = (name: string, to: string) =>
  site.api.call('volume.rename', { params: { name }, body: { name: to } })
const moveTo = (folder: string) =>
  site.run(`backup target add nas file://${join(site.dir, folder)} --replace --no-encrypt`)

before(test, async () => {
  await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  for (const folder of ['first', 'empty']) mkdirSync(join(site.dir, folder))
  await moveTo('first')
  for (const name of ['db', 'data', 'wal']) await createVolume(site.api, name, 2 ** 20)
})
test.after(() => site.down())

test('a volume that has its former name again is restored from its newest backup', async () => {
  await site.backUpAsScheduled(['db'], 'nas')
  await rename('db', 'other')
  // The next case needs backups of different seconds.
  const firstMs = Date.parse((await list())[0]!.taken_at!)
  await until('a later second', async () => Date.now() > firstMs + 2_000)
  await site.backUp('other', 'nas')
  await rename('other', 'db')
  assert.match(await site.run('backup restore nas/db copy --wait'), 'restored nas/other@')
})

test('a first schedule asks before it expires the backups of an earlier one', async () => {
  for (const name of ['', 'named ']) {
    const add = `schedule add ${name}--volume db --to nas --every 1s --keep-min 1 --dry-run --keep`
    assert.match(await site.run(`${add} 1s`), /needs a confirmation: .* backups of db/)
    assert.not.match(await site.run(`${add} 9s`), 'needs a confirmation')
  }
})

test('a target that moves gets new backups at once, unless it has taken its objects along', async () => {
  const timing = '--to nas --every 52w --keep 104w'
  await site.run(`schedule add --volume db ${timing}`)
  await site.run(`schedule add shop --volume data --volume wal --group ${timing}`)
  const newest = async () =>
    (await site.api.call('backup.status')).backups.flatMap(one => one.last?.snapshot ?? [])
  await until('the group', async () => (await newest()).length === 3)
  const earlier = await newest()
  renameSync(join(site.dir, 'first'), join(site.dir, 'moved'))
  await moveTo('moved')
  assert.equal(await newest(), earlier)
  await moveTo('empty')
  assert.not((await newest()).some(one => earlier.includes(one)))
  await until('the new backups', async () => (await list()).length === 3)
  const groups = (await list()).map(one => `${one.volume} ${one.group_size}`)
  assert.equal(groups, ['data 2', 'db null', 'wal 2'])
})

test.run()
