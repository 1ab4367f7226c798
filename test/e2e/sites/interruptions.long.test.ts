// Tests that mirrors and backups get past a link that keeps breaking, and past a block that is lost.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'
import { until } from '../../helpers/until.ts'

const test = suite('second site: interruptions')
const [a, b] = [new Site(), new Site()]
const MiB = 2 ** 20

before(test, async () => {
  for (const site of [a, b]) await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await a.addRemote(b)
})
test.after(async () => {
  await Promise.all([a.down(), b.down()])
})

test('a mirror that advances between cuts does not back off', async () => {
  const image = noise(1, 32 * MiB)
  await createVolume(a.api, 'sparse', image.length)
  await a.write('sparse', image, 0, image)
  // Every other block remains, so that each is a request of its own.
  const holes = Array.from({ length: image.length / 8192 }, (_, at) => at * 8192)
  await a.withExport('sparse', uri => qemuIo(uri, ...holes.map(at => `discard ${at} 4k`)))
  for (const at of holes) image.fill(0, at, at + 4096)
  const link = a.links[0]!
  link.cutEvery = 1_300_000
  await a.run('mirror create cut sparse --to far --every 1d --limit 2MiB')
  // With a backoff that doubles, twelve retries would take four minutes, and this wait would time out.
  const { last_point } = await a.untilMirror('cut', 'the first copy', one => one.last_point)
  link.cutEvery = Infinity
  assert.ok(link.cuts >= 12, `${link.cuts} cuts`)
  await b.assertContent(`sparse@${last_point!.snapshot}`, image)
})

test('the next steps lead a mirror and a backup past a lost block', async () => {
  const image = Buffer.alloc(4 * MiB)
  await createVolume(a.api, 'v', image.length)
  await a.write('v', image, 0, noise(2, MiB))
  mkdirSync(join(a.dir, 'nas'))
  await a.run(`backup target add nas file://${a.dir}/nas`)
  const create = 'mirror create m v --to far --every 1d --wait'
  await a.run(create)
  const [good] = await b.snapshotsOf('v')
  await a.write('v', image, 2 * MiB, Buffer.alloc(4096, 0x5e))
  await a.waitForFold()
  const { path } = (await a.api.call('disk.list'))[0]!
  flipAt(path, cellsOf(path, 0x5e))
  await a.api.call('mirror.sync', { params: { name: 'm' } })
  await a.run('backup create v --to nas')
  await until('both next steps', async () => {
    const status = await a.run('status')
    return /shoal mirror delete m/.test(status) && /shoal backup cancel v/.test(status)
  })
  await a.write('v', image, 2 * MiB, noise(3, 4096))
  await a.run('backup cancel v')
  await a.restore('nas', 'v', await a.backUp('v', 'nas'), 'restored')
  await a.assertContent('restored', image)
  await a.run('mirror delete m --confirm m')
  await a.run(create)
  await b.assertContent(`v@${await a.sync('m')}`, image)
  assert.ok((await b.snapshotsOf('v')).includes(good!))
})

test.run()
