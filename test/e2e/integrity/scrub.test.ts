import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Damage } from '../../../src/cluster/health/lost-blocks.ts'
import type { ScrubResult } from '../../../src/cluster/health/scrub-events.ts'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { cellsOf, flipAt, flipBits, spoilRoots } from '../../helpers/faults/disk-corruption.ts'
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

const scrub = suite('scrub')
const demo = new DemoCluster()
const data = ['--size=24M', '--bs=64k', '--iodepth=8']

before(scrub, async () => {
  await demo.up()
  await fio({ uri: demo.uri, rw: 'write', more: data })
})
scrub.after(() => demo.down())

scrub('what flipped while the peer served is found, repaired, and gone the next time', async () => {
  // AT ONCE: what was acknowledged is read, wherever the store has it by now.
  const places = flipBits((await diskOf('p2')).path, 100, 1)
  const found = await scrubbed('p2')
  assert.ok(found.bad > 50, `${found.bad} of ${places.length} places were the volume's`)
  assert.equal([found.repaired, found.lost, found.postponed], [found.bad, 0, 0])
  const check = await checked('p2')
  assert.equal([check.bad, check.lost], [0, 0])
  await demo.folded()
  assert.is((await scrubbed('p2')).bad, 0)
  await readBack()
})

scrub('what flipped while the peer was down is repaired, too', async () => {
  const { path } = await diskOf('p3')
  await demo.act('kill', 'p3')
  await demo.waitFor('a warning', status => status.health === 'warn')
  flipBits(path, 100, 2)
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const check = await checked('p3')
  assert.equal([check.lost, check.postponed], [0, 0])
  assert.is(check.repaired, check.bad)
  await demo.folded()
  const again = await checked('p3')
  assert.equal([again.bad, again.metadata], [0, 0])
  await readBack()
})

scrub('when its time has come a disk is scrubbed, though nobody asks', async () => {
  const { id, path } = await diskOf('p2')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 32M 256k', demo.uri)
  await demo.folded('p2')
  await demo.act('stop', 'p2')
  flipAt(path, cellsOf(path, 0x5a))
  const plan = join(demo.peer('p2').dir, 'scrubs.json')
  writeFileSync(plan, readFileSync(plan, 'utf8').replace(/("next_at_ms": *)\d+/, '$11'))
  await demo.act('start', 'p2')
  const api = apiOf(demo.peer('p1').server)
  const isOwn = ({ subject }: { subject: string }) => subject.startsWith(`scrub:0 disk:${id} `)
  const done = await poll(hangGuardMs, 200, async () => (await api.call('event.list')).find(isOwn))
  assert.ok(done, 'no scrub')
  const count = (what: string) => Number(new RegExp(` ${what}:(\\d+)`).exec(done.subject)![1])
  assert.equal([count('bad'), count('repaired') + count('postponed')], [64, 64], done.message)
  // So soon after a start others may not be reached yet: what is left does not wait for a week.
  const hours = count('postponed') === 0 ? 7 * 24 : 1
  const { disks } = JSON.parse(readFileSync(plan, 'utf8')) as { disks: { next_at_ms: number }[] }
  assert.is(Math.round((disks[0]!.next_at_ms - Date.now()) / 3_600_000), hours, done.message)
  await demo.waitHealthy()
  await tool('qemu-io', '-f', 'raw', '-c', 'discard 32M 256k', demo.uri)
  await readBack()
})

scrub('a store whose metadata is damaged is filled anew from the others', async () => {
  const { path } = await diskOf('p3')
  await demo.act('kill', 'p3')
  spoilRoots(path)
  await demo.waitFor('a warning', status => status.health === 'warn')
  await demo.act('start', 'p3')
  await demo.event('store_rebuilt')
  await demo.waitHealthy()
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  await demo.folded()
  const check = await checked('p3')
  assert.ok(check.blocks >= 24 * 256, `${check.blocks} blocks came back`)
  assert.equal([check.bad, check.metadata], [0, 0])
  // It is the same store from now on: the next start fills nothing anew.
  await demo.act('kill', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const later = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  const marks = (list: { code: string }[]) => list.filter(one => one.code === 'store_unfit').length
  assert.is(marks(later), marks(events))
  await readBack()
})

scrub('a client that meets a bad copy gets a good one, and the copy is repaired', async () => {
  // The head reads from the disk of its own peer first.
  flipBits((await diskOf('p1')).path, 100, 3)
  await readBack()
  await demo.folded()
  const left = await checked('p1')
  assert.equal([left.lost, left.postponed], [0, 0])
  await demo.event('blocks_repaired')
  await readBack()
})

scrub('blocks that are bad everywhere are named, and are sound once they are written', async () => {
  const volume = demo.uri.replace(/^.*\/\/\/([^?]*).*$/, '$1')
  for (const peer of ['p1', 'p2', 'p3']) flipEvery((await diskOf(peer)).path)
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
  await demo.folded()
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

async function scrubbed(peer: string): Promise<ScrubResult> {
  const volume = demo.uri.replace(/^.*\/\/\/([^?]*).*$/, '$1')
  const found = await demo.json<Scrub>('p1', 'volume', 'scrub', volume, '--wait')
  assert.ok(found.is_done && found.disks.every(disk => disk.result !== null))
  return found.disks.find(disk => disk.peer === peer)!.result!
}

async function checked(peer: string): Promise<ScrubResult> {
  const { id } = await diskOf(peer)
  // A peer that was away for a moment stays in sync: its store may still be being opened.
  const ran = await poll(hangGuardMs, 200, async () => {
    const one = await demo.shoal(peer, 'disk', 'check', String(id), '--wait', '--json')
    return one.stderr.includes('has no open store') ? undefined : one
  })
  assert.is(ran?.code, 0, ran?.stderr ?? `disk ${id} is not opened`)
  return (JSON.parse(ran!.stdout) as { result: ScrubResult }).result
}

/** Every 512th cell that holds something, the same ones nowhere in particular. */
function flipEvery(path: string): void {
  flipBits(path, 1_500, 4)
}

scrub.run()
