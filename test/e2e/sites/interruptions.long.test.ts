// Tests that mirrors and backups get past a link that keeps breaking, and past a block that is lost.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'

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

test.run()
