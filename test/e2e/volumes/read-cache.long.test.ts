// Combines the read cache with everything that changes a volume behind it, with the kinds of volume, and
// with the failures of its process and its device. Every read verifies its data.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { readPidFile, signalProcess } from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { CachedCluster } from '../../helpers/cluster/cached-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('read cache, combinations')
const demo = new CachedCluster()
const MiB = 2 ** 20
const path = demo.cachePath('p1')
const shoal = (...args: string[]) => demo.json('p1', ...args)
const addWiped = () => shoal('cache', 'add', path, '--wipe', '--confirm', path)
const write = (byte: number) => `write -P ${byte} 0 1M`
const read = (byte: number) => `read -P ${byte} 0 1M`
const warm = (uri: string, ...reads: string[]) => demo.readUntilCached('p1', uri, ...reads)
const unexport = (peer: string, id: number) =>
  demo.api(peer).call('export.delete', { params: { id }, query: { force: true } })

/** Creates a volume whose first MiB is 1, and has the cache of p1 hold that. */
async function createCached(name: string) {
  await createVolume(demo.api('p1'), name, 16 * MiB, 'small')
  const exported = await demo.serve('p1', name)
  await qemuIo(exported.uri, write(1))
  await warm(exported.uri, read(1))
  return exported
}

/** Kills the data process of p1, and waits until the next one has tried to open the cache. */
async function killDataProcess() {
  const { dataPid } = peerPaths(demo.peer('p1').dir)
  const old = readPidFile(dataPid)!
  signalProcess(old, 'SIGKILL')
  await until('a new data process', () => (readPidFile(dataPid)?.pid ?? old.pid) !== old.pid)
  await until('the cache has opened', async () => (await demo.cache('p1')).state !== 'opening')
  return demo.cache('p1')
}

before(test, async () => {
  await demo.start()
  await shoal('cache', 'add', path, '--size', '16MiB')
})
test.after(() => demo.down())

test('a volume that returns after a takeover has the writes of the other peer', async () => {
  await createCached('moved')
  await qemuIo((await demo.serve('p2', 'moved', true)).uri, write(2))
  await warm((await demo.serve('p1', 'moved', true)).uri, read(2))
})

test('a snapshot and its merge keep the entries, and a rollback does not', async () => {
  const { id, uri } = await createCached('rolled')
  await shoal('snapshot', 'create', 'rolled@one')
  await qemuIo(uri, write(2))
  await warm(uri, read(2))
  await shoal('snapshot', 'create', 'rolled@two')
  await shoal('snapshot', 'delete', 'rolled@two', '--confirm', 'rolled@two')
  const { misses } = await demo.cache('p1')
  await qemuIo(uri, read(2))
  assert.is((await demo.cache('p1')).misses, misses)
  await unexport('p1', id)
  await shoal('snapshot', 'rollback', 'rolled@one', '--no-undo', '--confirm', 'rolled')
  await warm((await demo.serve('p1', 'rolled')).uri, read(1))
})

test('clones share the entries of their image, and keep their data through a flatten', async () => {
  await createCached('image')
  await shoal('snapshot', 'create', 'image@base')
  await shoal('volume', 'clone', 'image@base', 'first', 'second')
  const [first, second] = [await demo.serve('p1', 'first'), await demo.serve('p1', 'second')]
  await warm(first.uri, read(1))
  const { written } = await demo.cache('p1')
  await warm(second.uri, read(1))
  assert.is((await demo.cache('p1')).written, written)
  await qemuIo(second.uri, 'write -P 2 4k 4k')
  await shoal('volume', 'flatten', 'second', '--wait')
  await warm(second.uri, 'read -P 1 0 4k', 'read -P 2 4k 4k', 'read -P 1 8k 1016k')
  await warm(first.uri, read(1))
})

test('a volume is cached again after it is compressed, encrypted, rekeyed or erasure-coded', async () => {
  const { uri } = await createCached('changed')
  await shoal('key', 'create', '--recovery-file', join(demo.dir, 'key'))
  await shoal('policy', 'create', 'coded', '--ec', '2+1', '--min-in-sync', '2', '--groups', '4')
  await demo.waitHealthy()
  await shoal('volume', 'set', 'changed', '--compress')
  await shoal('volume', 'compress', 'changed', '--wait')
  const changes = [['--encrypt'], ['--rekey'], ['--policy', 'coded', '--confirm', 'changed']]
  for (const [at, flags] of changes.entries()) {
    await shoal('volume', 'set', 'changed', ...flags, '--wait')
    await warm(uri, read(at + 1))
    await qemuIo(uri, write(at + 2))
    await warm(uri, read(at + 2))
  }
  await shoal('volume', 'resize', 'changed', '32MiB')
  await qemuIo(uri, 'write -P 9 4608 512', 'discard 512k 512k')
  await warm(uri, 'read -P 4 0 4608', 'read -P 9 4608 512', 'read -P 0 512k 1M', 'read -P 0 31M 1M')
})

test('the cache of a shared volume follows the writes of another peer', async () => {
  const { uri } = await createCached('shared')
  await shoal('volume', 'set', 'shared', '--shared')
  const other = await demo.serve('p2', 'shared')
  await qemuIo(other.uri, write(2))
  await warm(uri, read(2))
  await warm(other.uri, read(2))
})

test('writes while the setting is off are not missed, and a scan is not cached', async () => {
  const { uri } = await createCached('switched')
  await shoal('volume', 'set', 'switched', '--no-cache')
  await qemuIo(uri, 'write -P 2 0 16M')
  await shoal('volume', 'set', 'switched', '--cache')
  await warm(uri, read(2))
  const { written } = await demo.cache('p1')
  await qemuIo(uri, 'read -P 2 2M 14M')
  assert.ok((await demo.cache('p1')).written - written <= 4 * MiB)
})

test('a cache that is smaller than the data evicts under a verifying load', async () => {
  await createVolume(demo.api('p1'), 'large', 32 * MiB, 'small')
  const { uri } = await demo.serve('p1', 'large')
  const pieces = Array.from(
    { length: 64 },
    (_, at) => `-P ${at + 1} ${((at * 27) % 64) * 512}k 512k`,
  )
  await qemuIo(uri, ...pieces.map(piece => `write ${piece}`))
  const before = await demo.cache('p1')
  for (const _ of [1, 2, 3]) await qemuIo(uri, ...pieces.map(piece => `read ${piece}`))
  const { state, written, capacity } = await demo.cache('p1')
  assert.equal([state, written - before.written > capacity], ['active', true])
})

test('the cache is empty after a crash, and a path that leads elsewhere is not written', async () => {
  const { uri } = await createCached('crashed')
  const { state, used } = await killDataProcess()
  assert.equal([state, used], ['active', 0])
  await demo.serve('p1', 'crashed')
  await warm(uri, read(1))
  const foreign = Buffer.alloc(16 * MiB, 7)
  writeFileSync(path, foreign, { flag: 'r+' })
  assert.match((await killDataProcess()).reason!, 'holds unrecognized data')
  await demo.serve('p1', 'crashed')
  await qemuIo(uri, read(1))
  assert.ok(readFileSync(path).equals(foreign))
  await addWiped()
  await warm(uri, read(1))
})

for (const fault of ['read', 'write', 'hang'] as const) {
  test(`a device is disabled after a failing ${fault}, and reads continue`, async () => {
    const { uri } = await createCached(fault)
    await shoal('cache', 'remove')
    // Under the mount, the path leads to another file than the one that the peer has released.
    // The first slot follows a margin of 1 MiB.
    const disk = await FaultyDisk.over(
      path,
      fault === 'hang' ? [] : [{ iotype: fault, offset: MiB }],
    )
    try {
      await addWiped()
      if (fault === 'hang') {
        await warm(uri, read(1))
        disk.stall()
      }
      await poll(hangGuardMs, 100, async () => {
        await qemuIo(uri, read(1))
        return (await demo.cache('p1')).state === 'failed' || undefined
      })
      const cause = fault === 'hang' ? 'has not responded' : `a ${fault} failed`
      await demo.waitFor('the warning', ({ reasons }) =>
        reasons.some(one => one.message.includes(cause)),
      )
      await qemuIo(uri, write(2), read(2))
      if (fault === 'hang') {
        disk.resume()
        const isBack = async () => (await demo.cache('p1')).state === 'active' || undefined
        assert.ok(await poll(hangGuardMs, 500, isBack), 'the cache is opened again')
        await warm(uri, read(2))
      }
      await shoal('cache', 'remove')
    } finally {
      await disk.end()
    }
    await addWiped()
    await warm(uri, read(2))
  })
}

test.run()
