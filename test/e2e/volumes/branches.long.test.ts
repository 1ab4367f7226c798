// Resets clones of each kind on real peers, and reads what they then hold: also after a crash of all peers,
// and after the only replica of a disposable clone is lost.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { until } from '../../helpers/until.ts'

const test = suite('resets of clones')
const site = new Site()
const mib = 2 ** 20
const production = Buffer.alloc(32 * mib)
/** The policy of each clone. */
const clones = { mirrored: 'default', coded: 'coded', cheap: 'scratch' }
const names = Object.keys(clones)
let seed = 0

const reset = (...volumes: string[]) =>
  site.api.call('volume.reset', { body: { volumes, delete_snapshots: false, dry_run: false } })

/** Writes into each extent of a volume, and returns its new content. */
async function change(name: string, old: Buffer): Promise<Buffer> {
  const image = Buffer.from(old)
  await site.write(name, image, ++seed * 4_096, noise(seed, 29 * mib))
  return image
}

async function nextNight(name: string): Promise<void> {
  ;(await change('db', production)).copy(production)
  await site.run(`snapshot create db@${name}`)
}

before(test, async () => {
  await site.up('--peers', '3', '--disk-size', '1GiB', '--no-volume')
  await site.run(`key create --recovery-file ${join(site.dir, 'recovery')}`)
  await site.run('policy create coded --ec 2+1 --groups 4')
  await site.run('policy create scratch --replicas 1 --groups 16 --disposable')
  await site.run('volume create db --size 32MiB --encrypt')
  await nextNight('monday')
  for (const [name, policy] of Object.entries(clones))
    await site.run(`volume clone db ${name} --at now --policy ${policy}`)
})
test.after(() => site.down())

test('a reset discards all changes, frees their space, and survives a crash', async () => {
  for (const name of names) await change(name, production)
  await nextNight('tuesday')
  await site.run(`volume reset ${names.join(' ')} --confirm mirrored`)
  await site.killAtOnce('p1', 'p2', 'p3')
  for (const peer of ['p1', 'p2', 'p3']) await site.act('start', peer)
  for (const name of names) await site.assertContent(name, production)
  await until('the freed space', async () => {
    const all = await site.api.call('volume.list', { query: {} })
    return all.every(one => one.name === 'db' || one.used === 0)
  })
  await site.run('snapshot delete db@monday --confirm monday')
  for (const name of names) await site.assertContent(name, await change(name, production))
})

test('after the loss of its only replica, a disposable clone is whole again', async () => {
  await until('all replicas', async () =>
    (await site.api.call('policy.list')).every(one => one.state === 'ok'),
  )
  await site.act('kill', 'p3')
  await site.waitFor('the loss', ({ reasons }) =>
    ['peer_down', 'disposable_blocked'].every(code => reasons.some(one => one.code === code)),
  )
  await site.run('policy recover scratch --allow-data-loss --confirm scratch')
  await reset('cheap')
  await site.assertContent('cheap', production)
  await site.assertContent('cheap', await change('cheap', production))
  const { reasons } = await site.api.call('status.show')
  assert.not.ok(reasons.some(one => /^(ranges_lost|disposable_)/.test(one.code)))
})

test.run()
