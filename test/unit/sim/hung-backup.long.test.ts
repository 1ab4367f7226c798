// Stops the control process of a backup at each moment after its upload, until another peer is
// about to store the manifest. A second manifest could list other parts, and would look like a
// forgery in a bucket with versions.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { activateMutant } from '../../../src/common/mutants.ts'
import { leaseMs } from '../../../src/services/tasks/leases.ts'
import { taskRecords } from '../../../src/state/documents/tasks.ts'
import { job, simulate } from '../../sim/site.ts'

const test = suite('a backup that has hung')
const stepMs = 3
const isManifest = ({ key }: { key: string }) => key.startsWith('manifests/')

/** Returns the number of manifests, or null if the backup records its upload within `delayMs` after it. */
async function manifestsAfterHang(delayMs: number): Promise<number | null> {
  let count: number | null = null
  await simulate(async site => {
    const { stage, cluster, world, bucket } = site
    const task = () => [...taskRecords.all(cluster.state).values()][0]!
    const isUploaded = () => JSON.stringify(task().data).includes('"phase":"uploaded"')
    await site.setUp(null)
    stage.write(cluster, cluster.state.volumes[0]!)
    bucket.uploadDelaysMs.set('manifests/', 100)
    await stage.require(cluster, 'backup.create', { body: job })
    while (cluster.state.exports.length === 0) await world.outside.sleep(1)
    const control = cluster.peer(cluster.state.exports[0]!.peer)!.control!
    while (cluster.state.exports.length > 0) await world.outside.sleep(1)
    await world.outside.sleep(delayMs)
    control.setPaused(true)
    await world.outside.sleep(1_000)
    if (isUploaded()) return
    for (let waitedMs = 0; !isUploaded(); waitedMs += 10) {
      assert.ok(waitedMs < 4 * leaseMs, 'no other peer has continued')
      await world.outside.sleep(10)
    }
    control.setPaused(false)
    await world.settle()
    count = [...bucket.objects.values()].flat().filter(isManifest).length
  })
  return count
}

async function manifestsAtMost(): Promise<number> {
  const counts: number[] = []
  for (let delayMs = 0; ; delayMs += stepMs) {
    const count = await manifestsAfterHang(delayMs)
    if (count === null) return Math.max(...counts)
    counts.push(count)
  }
}

test.after.each(() => activateMutant(null))

test('only its successor stores the manifest', async () => {
  assert.is(await manifestsAtMost(), 1)
})

test('without the record of the upload, both would', async () => {
  activateMutant('ManifestWrittenTwice')
  assert.is(await manifestsAtMost(), 2)
})

test.run()
