// The figures of I/O, from which projects are billed, include a volume that is in use only briefly.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('brief attachments')
const site = new Site()
const MiB = 2 ** 20

before(test, () => site.up('--peers', '1'))
test.after(() => site.down())

test('a measurement counts the writes through exports that began and ended during it', async () => {
  const { api } = site
  await createVolume(api, 'brief', MiB)
  const measuring = api.call('stats.show', { query: { window_ms: 10_000 } })
  for (let round = 0; round < 2; round++) {
    const { uri } = await exportAt(api, 'brief', { limitMs: hangGuardMs })
    await tool('qemu-io', '-f', 'raw', '-c', 'write 0 1M', uri)
    await api.call('export.delete_of_volume', { params: { name: 'brief' }, query: { force: true } })
  }
  const mibs = ((await measuring).total.write.bytes_per_second * 10) / MiB
  assert.ok(mibs > 1.8 && mibs < 2.1, `${mibs} MiB`)
  const { volumes } = await api.call('stats.show', { query: { window_ms: 100 } })
  assert.not(volumes.some(one => one.name === 'brief'))
})

test.run()
