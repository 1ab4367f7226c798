// A rolled-back or corrupt disk holds the best replica that is available. It must not be
// reformatted while a newer replica is merely down. If it was the last in-sync replica, it must not
// serve stale data until an operator accepts the loss.
import { constants, copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { corruptRoots } from '../../helpers/faults/disk-corruption.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Disk {
  id: number
  peer: string
  path: string
  state: string
  reason: string | null
}

interface Plan {
  groups: number
  hopeless: number
  refused: number
}

const limitMs = 180_000

const test = suite('rollback of the last replica')
const demo = new DemoCluster()
const saved = join(demo.dir, 'saved.img')
let disk: Disk

before(test, async () => {
  await demo.up()
  // Remove the head, which would otherwise get the unreachable disks evicted.
  await demo.json('p1', 'export', 'delete', '1')
  disk = (await demo.json<Disk[]>('p1', 'disk', 'list')).find(one => one.peer === 'p3')!
})
test.after(() => demo.down())

test('a rolled-back disk is preserved while the newer replica is down', async () => {
  await make('pair', '--replicas', '2')
  await write('pair', 0x11)
  await save()
  await write('pair', 0x12)
  await demo.killAtOnce('p3', 'p2')
  restoreImage()
  await demo.act('start', 'p3')
  await untilReason(/left unchanged: disk .* is unreachable/)
  await sleep(5_000)
  await tool('cmp', disk.path, saved)
  await demo.act('start', 'p2')
  await demo.waitHealthy(limitMs)
  const uri = await open('pair', 'p3')
  assert.not.match(await io(uri, 'read -P 0x12 0 32M'), /verification failed/)
  await close('p3')
})

test('a corrupt store is preserved while the other replica is down', async () => {
  await demo.killAtOnce('p3', 'p2')
  corruptRoots(disk.path)
  copyFileSync(disk.path, saved, constants.COPYFILE_FICLONE)
  await demo.act('start', 'p3')
  await untilReason(/left unchanged: disk .* is unreachable/)
  await sleep(5_000)
  await tool('cmp', disk.path, saved)
  await demo.act('start', 'p2')
  await demo.waitHealthy(limitMs)
  const uri = await open('pair', 'p3')
  assert.not.match(await io(uri, 'read -P 0x12 0 32M'), /verification failed/)
  await close('p3')
})

test('a corrupt last replica is rebuilt after the operator promotes a stale one', async () => {
  const uri = await open('pair', 'p1')
  await demo.act('kill', 'p2')
  await io(uri, 'write -P 0x13 0 32M')
  await close('p1')
  await demo.act('kill', 'p3')
  corruptRoots(disk.path)
  for (const peer of ['p2', 'p3']) await demo.act('start', peer)
  await untilReason(/it has the last replica of/)
  const args = ['volume', 'recover', 'pair', '--allow-data-loss', '--confirm', 'pair', '--yes']
  const end = Date.now() + limitMs
  assert.is((await demo.json<Disk>('p3', 'disk', 'show', String(disk.id))).state, 'failed')
  // The return of p3 and the failure of its disk are recorded only after a short delay.
  for (;;) {
    const { stdout } = await demo.shoal('p1', ...args, '--json')
    const { groups, error } = JSON.parse(stdout)
    if (groups > 0) break
    assert.ok(Date.now() < end && (!error || error.code === 'busy'), stdout)
    await sleep(500)
  }
  await demo.waitHealthy(limitMs)
})

test('a rolled-back last replica serves nothing until the operator accepts the loss', async () => {
  await make('one', '--replicas', '1', '--localize', 'peer:p3')
  await write('one', 0x21)
  await save()
  const uri = await open('one', 'p1')
  await io(uri, 'write -P 0x22 0 32M')
  await demo.act('kill', 'p3')
  restoreImage()
  await demo.act('start', 'p3')
  const status = await demo.waitFor(
    'a report of lost writes',
    ({ reasons }) => reasons.some(reason => reason.code === 'last_copy_lost_writes'),
    limitMs,
  )
  const finding = status.reasons.find(reason => reason.code === 'last_copy_lost_writes')!
  assert.match(finding.next, 'shoal volume recover one')
  const waits = await io(uri, 'read -P 0x22 0 32M').catch(error => String(error))
  assert.not.match(waits, /verification failed|32 MiB/, 'the read blocks')
  const args = ['volume', 'recover', 'one', '--allow-data-loss', '--confirm', 'one', '--yes']
  const done = await demo.json<Plan>('p1', ...args)
  assert.ok(done.groups > 0)
  assert.equal([done.hopeless, done.refused], [0, 0])
  // The original head serves this read.
  assert.not.match(await io(uri, 'read -P 0x21 0 32M'), /verification failed/)
  await io(uri, 'write -P 0x23 0 32M')
  for (const end of ['stop', 'kill'] as const) {
    await demo.act(end, 'p3')
    await demo.act('start', 'p3')
    await demo.waitHealthy(limitMs)
    assert.not.match(await io(uri, 'read -P 0x23 0 32M'), /verification failed/)
  }
  await close('p1')
})

async function make(name: string, ...how: string[]): Promise<void> {
  await demo.json('p1', 'policy', 'create', name, ...how)
  await demo.json('p1', 'volume', 'create', name, '--size', '64MiB', '--policy', name)
  await demo.waitHealthy(limitMs)
}

async function write(volume: string, byte: number): Promise<void> {
  await io(await open(volume, 'p1'), `write -P ${byte} 0 32M`)
  await close('p1')
}

async function open(volume: string, peer: string): Promise<string> {
  return (await demo.json<{ uri: string }>(peer, 'export', 'create', volume, '--nbd')).uri
}

async function close(peer: string): Promise<void> {
  const exports = await demo.json<{ id: number }[]>(peer, 'export', 'list')
  for (const { id } of exports) await demo.json(peer, 'export', 'delete', String(id))
}

/** Runs a qemu-io command, with a timeout in case it blocks. */
function io(uri: string, command: string): Promise<string> {
  return tool('timeout', '30', 'qemu-io', '-f', 'raw', '-c', command, uri)
}

/** Saves an image of the disk while p3 is stopped, so that later writes belong to a new run. */
async function save(): Promise<void> {
  await demo.act('stop', 'p3')
  copyFileSync(disk.path, saved, constants.COPYFILE_FICLONE)
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
}

function restoreImage(): void {
  copyFileSync(saved, disk.path, constants.COPYFILE_FICLONE)
}

async function untilReason(wanted: RegExp): Promise<void> {
  const end = Date.now() + limitMs
  for (let message = ''; !wanted.test(message);) {
    if (Date.now() > end) throw new Error(`unexpected reason for disk ${disk.id}: ${message}`)
    await sleep(500)
    const result = await demo.shoal('p3', 'disk', 'show', String(disk.id), '--json')
    message = result.code === 0 ? ((JSON.parse(result.stdout) as Disk).reason ?? '') : result.stderr
  }
}

test.run()
