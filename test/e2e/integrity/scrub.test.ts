// Flips bits on the disks of a cluster. Scrubs and client reads must detect the corrupt blocks and
// repair them from other replicas, and must report the blocks that have no good replica.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Damage } from '../../../src/cluster/health/lost-blocks.ts'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import type { ScrubResult } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { cellsOf, corruptRoots, flipAt, flipBits } from '../../helpers/faults/disk-corruption.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

interface Scrub {
  is_done: boolean
  disks: { disk: number; peer: string; result: ScrubResult | null }[]
}

interface Disk {
  id: number
  peer: string
  path: string
  state: string
}

const test = suite('scrub')
const demo = new DemoCluster()
const data = ['--size=24M', '--bs=64k', '--iodepth=8']

before(test, async () => {
  await demo.up()
  await fio({ uri: demo.uri, rw: 'write', more: data })
})
test.after(() => demo.down())

test('a scrub finds and repairs corruption that occurred while the peer was running', async () => {
  // Do not wait for a fold: a scrub must cover acknowledged data wherever the store keeps it.
  const places = flipBits((await diskOf('p2')).path, 100, 1)
  const found = await scrubVolume('p2')
  assert.ok(found.bad > 50, `only ${found.bad} of ${places.length} corrupted cells were found`)
  assert.equal([found.repaired, found.lost, found.postponed], [found.bad, 0, 0])
  const check = await checkDisk('p2')
  assert.equal([check.bad, check.lost], [0, 0])
  await demo.waitForFold()
  assert.is((await scrubVolume('p2')).bad, 0)
  await readBack()
})

test('a disk check repairs corruption that occurred while the peer was down', async () => {
  const { path } = await diskOf('p3')
  await demo.act('kill', 'p3')
  await demo.waitFor('a warning', status => status.health === 'warn')
  flipBits(path, 100, 2)
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const check = await checkDisk('p3')
  assert.equal([check.lost, check.postponed], [0, 0])
  assert.is(check.repaired, check.bad)
  await demo.waitForFold()
  const again = await checkDisk('p3')
  assert.equal([again.bad, again.metadata], [0, 0])
  await readBack()
})

/** Waits until the cluster state on `peer` has the result of a background scrub of `disk`. */
async function backgroundResult(peer: string, disk: number): Promise<ScrubResult | undefined> {
  const socketPath = peerPaths(demo.peer(peer).dir).dataSocket
  const init = { socketPath, clock: systemClock, onEvent: () => {}, onClose: () => {} }
  const { client } = await DataClient.connect(init)
  return poll(hangGuardMs, 200, async () => {
    const state = await client.request('state.get', {})
    const results = 'unchanged' in state ? [] : state.disk_checks
    return results.find(one => one.scrub === 0 && one.disk === disk)?.result
  }).finally(() => client.close())
}

test('a background scrub runs when it is due', async () => {
  const { id, path } = await diskOf('p2')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 32M 256k', demo.uri)
  await demo.waitForFold('p2')
  await demo.act('stop', 'p2')
  flipAt(path, cellsOf(path, 0x5a))
  const plan = join(demo.peer('p2').dir, 'scrubs.json')
  writeFileSync(plan, readFileSync(plan, 'utf8').replace(/("next_at_ms": *)\d+/, '$11'))
  await demo.act('start', 'p2')
  const done = await backgroundResult('p1', id)
  assert.ok(done, 'no scrub')
  assert.equal([done.bad, done.repaired + done.postponed], [64, 64], JSON.stringify(done))
  // Just after a start, other peers may be unreachable. Postponed repairs are retried in an hour.
  const hours = done.postponed === 0 ? 7 * 24 : 1
  const { disks } = JSON.parse(readFileSync(plan, 'utf8')) as { disks: { next_at_ms: number }[] }
  assert.is(
    Math.round((disks[0]!.next_at_ms - Date.now()) / 3_600_000),
    hours,
    JSON.stringify(done),
  )
  if (done.postponed > 0) {
    const { reasons } = await demo.status()
    assert.ok(reasons.some(reason => reason.code === 'blocks_unrepaired'))
    await poll(hangGuardMs, 200, async () => (await checkDisk('p2')).postponed === 0 || undefined)
  }
  await demo.waitHealthy()
  await tool('qemu-io', '-f', 'raw', '-c', 'discard 32M 256k', demo.uri)
  await readBack()
})

test('a store with corrupt metadata is rebuilt from the other replicas', async () => {
  const { path } = await diskOf('p3')
  await demo.act('kill', 'p3')
  corruptRoots(path)
  await demo.waitFor('a warning', status => status.health === 'warn')
  await demo.act('start', 'p3')
  await demo.waitForEvent('store_rebuilt')
  await demo.waitHealthy()
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  await demo.waitForFold()
  const check = await checkDisk('p3')
  assert.ok(check.blocks >= 24 * 256, `only ${check.blocks} blocks were rebuilt`)
  assert.equal([check.bad, check.metadata], [0, 0])
  // The rebuilt store is trusted from now on, so the next start does not rebuild it again.
  await demo.act('kill', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const later = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  const marks = (list: { code: string }[]) => list.filter(one => one.code === 'store_unfit').length
  assert.is(marks(later), marks(events))
  await readBack()
})

test('a read of a corrupt block is served from another replica and triggers a repair', async () => {
  // The head prefers its local replica.
  flipBits((await diskOf('p1')).path, 100, 3)
  await readBack()
  await demo.waitForFold()
  const left = await checkDisk('p1')
  assert.equal([left.lost, left.postponed], [0, 0])
  await demo.waitForEvent('blocks_repaired')
  await readBack()
})

test('blocks that are corrupt on every replica are reported as lost until overwritten', async () => {
  const volume = demo.uri.replace(/^.*\/\/\/([^?]*).*$/, '$1')
  for (const peer of ['p1', 'p2', 'p3']) corruptHeavily((await diskOf(peer)).path)
  await demo.json<Scrub>('p1', 'volume', 'scrub', volume, '--wait')
  const damage = await demo.json<Damage>('p1', 'volume', 'show', volume, '--damage')
  const lost = damage.ranges.reduce((sum, range) => sum + range.length, 0)
  assert.ok(lost > 0 && lost % 4096 === 0, `${lost} bytes are lost`)
  const read = await fio({ uri: demo.uri, rw: 'read', more: data }).then(
    () => 'read',
    (error: Error) => error.message,
  )
  assert.match(read, /Input\/output error|EIO|error=5|err= 5/)
  await fio({ uri: demo.uri, rw: 'write', more: data })
  await demo.waitForFold()
  await demo.json<Scrub>('p1', 'volume', 'scrub', volume, '--wait')
  assert.equal((await demo.json<Damage>('p1', 'volume', 'show', volume, '--damage')).ranges, [])
  await readBack()
})

async function readBack(): Promise<void> {
  await fio({ uri: demo.uri, rw: 'read', more: data })
}

async function diskOf(peer: string): Promise<Disk> {
  const disks = await demo.json<Disk[]>('p1', 'disk', 'list')
  return disks.find(disk => disk.peer === peer)!
}

async function scrubVolume(peer: string): Promise<ScrubResult> {
  const volume = demo.uri.replace(/^.*\/\/\/([^?]*).*$/, '$1')
  const found = await demo.json<Scrub>('p1', 'volume', 'scrub', volume, '--wait')
  assert.ok(found.is_done && found.disks.every(disk => disk.result !== null))
  return found.disks.find(disk => disk.peer === peer)!.result!
}

async function checkDisk(peer: string): Promise<ScrubResult> {
  const { id } = await diskOf(peer)
  // A peer stays in sync across a brief absence, so its store may still be opening.
  const ran = await poll(hangGuardMs, 200, async () => {
    const one = await demo.shoal(peer, 'disk', 'check', String(id), '--wait', '--json')
    return one.stderr.includes('has no open store') ? undefined : one
  })
  assert.is(ran?.code, 0, ran?.stderr ?? `disk ${id} is not opened`)
  return (JSON.parse(ran!.stdout) as { result: ScrubResult }).result
}

/** Corrupts so many cells that some blocks are hit on all replicas. */
function corruptHeavily(path: string): void {
  flipBits(path, 1_500, 4)
}

test.run()
