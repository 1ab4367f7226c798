// Checks that listing the allocated ranges of a large volume takes little memory. The head asks all PGs at
// once, and the store collects their lists outside its budget.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { dataMemoryPeak } from '../../bench/io/costs.ts'
import { before } from '../../helpers/before.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('the lists of a large volume')
const site = new Site()
const mib = 2 ** 20
const strideBytes = 128 * 1024
/** One written block for each chunk gives the index of a full volume. */
const chunks = 400_000
const batches = 8

before(test, () => site.up('--peers', '1', '--disk-size', '3GiB', '--no-volume'))
test.after(() => site.down())

test('a query for allocated ranges needs no memory in proportion to the data', async () => {
  await createVolume(site.api, 'large', chunks * strideBytes)
  const { uri } = await exportAt(site.api, 'large', { limitMs: hangGuardMs })
  const batchBytes = (chunks / batches) * strideBytes
  for (let batch = 0; batch < batches; batch++) {
    const job = `--rw=write:${strideBytes - 4096} --bs=4k --iodepth=128 --offset=${batch * batchBytes}`
    const extent = `--size=${batchBytes} --number_ios=${chunks / batches}`
    await tool(
      'fio',
      '--name=job',
      '--ioengine=nbd',
      `--uri=${uri}`,
      ...`${job} ${extent}`.split(' '),
    )
  }
  await site.waitForFold()

  const peakBytes = dataMemoryPeak(site.peers)
  const totals = await tool('nbdinfo', '--map', '--totals', uri)
  assert.match(totals, new RegExp(`^ *${chunks * 4096} .* data$`, 'm'))
  const grownMib = (dataMemoryPeak(site.peers) - peakBytes) / mib
  assert.ok(grownMib < 10, `the data process has grown by ${grownMib} MiB`)
})

test.run()
