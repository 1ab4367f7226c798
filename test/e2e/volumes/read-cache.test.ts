// Adds a read cache to a peer, reads through it, corrupts it and removes it. read-cache.long.test.ts adds
// takeovers, rollbacks, the kinds of volume, crashes and failing devices.
import { readFileSync, writeFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { CachedCluster } from '../../helpers/cluster/cached-cluster.ts'
import { patternOf } from '../../helpers/cluster/plaintext.ts'

const test = suite('read cache')
const demo = new CachedCluster()
const path = demo.cachePath('p1')
const MiB = 2 ** 20
let uri = ''

before(test, async () => {
  await demo.start()
  await createVolume(demo.api('p1'), 'v', 16 * MiB, 'small')
  uri = (await demo.serve('p1', 'v')).uri
})
test.after(() => demo.down())

test('other data is overwritten only after a confirmation, and a disk never', async () => {
  const foreign = Buffer.alloc(16 * MiB, 7)
  writeFileSync(path, foreign)
  const add = (path: string, wipe: boolean) =>
    demo.api('p1').call('cache.add', { body: { path, size: null, wipe } })
  assert.is(await add(path, false).catch(error => error.code), 'refused')
  assert.is.not((await demo.shoal('p1', 'cache', 'add', path, '--wipe')).code, 0)
  assert.ok(readFileSync(path).equals(foreign))
  const disks = await demo.api('p1').call('disk.list')
  const refusals = await Promise.all(
    disks.map(one => add(one.path, true).catch(error => error.code)),
  )
  assert.equal(refusals.toSorted(), ['busy', 'busy', 'exists'])
  await demo.json('p1', 'cache', 'add', path, '--wipe', '--confirm', path)
})

const reads = ['-P 1 0 4608', '-P 2 4608 512', '-P 1 5k 507k', '-P 0 512k 1M'].map(
  range => `read ${range}`,
)

test('reads come from the cache, follow writes, and leave no plaintext', async () => {
  await qemuIo(uri, 'write -P 1 0 1M')
  await demo.readUntilCached('p1', uri, 'read -P 1 0 1M', 'read -P 0 1M 1M')
  await qemuIo(uri, 'write -P 2 4608 512', 'discard 512k 512k')
  await demo.readUntilCached('p1', uri, ...reads)
  assert.not.ok(readFileSync(path).includes(patternOf(1)))
  assert.match(await demo.api('p1').text('/metrics'), /^shoal_cache_hits_total\S* [1-9]/m)
})

test('a corrupt cache is disabled, and every peer names it', async () => {
  writeFileSync(path, Buffer.alloc(8 * MiB, 9), { flag: 'r+' })
  await qemuIo(uri, ...reads)
  const expected = `the read cache ${path} on p1 is disabled: it returned a corrupt block`
  const hasWarning = (status: { reasons: { message: string }[] }) =>
    status.reasons.some(one => one.message === expected)
  await demo.waitFor('the warning', hasWarning, undefined, 'p2')
  await demo.json('p1', 'cache', 'remove')
  await demo.waitFor('the end of the warning', status => !hasWarning(status))
})

test.run()
