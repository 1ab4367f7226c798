// A disk comes back with an older image, and holds the best copy that is left. It is not thrown away
// while the newer one is only away; and as the last copy in sync it serves nothing old until people go
// on from it.
import { constants, copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { spoilRoots } from '../../helpers/faults/disk-corruption.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Disk {
  id: number
  peer: string
  path: string
  reason: string | null
}

interface Plan {
  groups: number
  hopeless: number
  refused: number
}

const limitMs = 180_000

const lastCopy = suite('last copy')
const demo = new DemoCluster()
const saved = join(demo.dir, 'saved.img')
let disk: Disk

before(lastCopy, async () => {
  await demo.up()
  // A head would have the disks that it misses put out.
  await demo.json('p1', 'export', 'delete', '1')
  disk = (await demo.json<Disk[]>('p1', 'disk', 'list')).find(one => one.peer === 'p3')!
})
lastCopy.after(() => demo.down())

lastCopy('an older image is left as it is while the newer copy is away', async () => {
  await make('pair', '--copies', '2')
  await write('pair', 0x11)
  await save()
  await write('pair', 0x12)
  await demo.killAtOnce('p3', 'p2')
  putBack()
  await demo.act('start', 'p3')
  await untilReason(/left as it is: disk .* does not serve/)
  await sleep(5_000)
  await tool('cmp', disk.path, saved)
  await demo.act('start', 'p2')
  await demo.waitHealthy(limitMs)
  const uri = await open('pair', 'p3')
  assert.not.match(await io(uri, 'read -P 0x12 0 32M'), /verification failed/)
  await close('p3')
})

lastCopy('a damaged store is left as it is while the other copy is away', async () => {
  await demo.killAtOnce('p3', 'p2')
  spoilRoots(disk.path)
  copyFileSync(disk.path, saved, constants.COPYFILE_FICLONE)
  await demo.act('start', 'p3')
  await untilReason(/left as it is: disk .* does not serve/)
  await sleep(5_000)
  await tool('cmp', disk.path, saved)
  await demo.act('start', 'p2')
  await demo.waitHealthy(limitMs)
  const uri = await open('pair', 'p3')
  assert.not.match(await io(uri, 'read -P 0x12 0 32M'), /verification failed/)
  await close('p3')
})

lastCopy('a damaged last copy is filled anew once people went on from an older one', async () => {
  const uri = await open('pair', 'p1')
  await demo.act('kill', 'p2')
  await io(uri, 'write -P 0x13 0 32M')
  await close('p1')
  await demo.act('kill', 'p3')
  spoilRoots(disk.path)
  for (const peer of ['p2', 'p3']) await demo.act('start', peer)
  await untilReason(/it is the last copy of/)
  const args = ['volume', 'recover', 'pair', '--allow-data-loss', '--confirm', 'pair', '--yes']
  const end = Date.now() + limitMs
  // Its disk is called down only in a moment.
  while ((await demo.json<Plan>('p1', ...args)).groups === 0) {
    assert.ok(Date.now() < end)
    await sleep(500)
  }
  await demo.waitHealthy(limitMs)
})

lastCopy('the last copy in sync serves nothing old, and goes on when people say so', async () => {
  await make('one', '--copies', '1', '--localize', 'peer:p3')
  await write('one', 0x21)
  await save()
  const uri = await open('one', 'p1')
  await io(uri, 'write -P 0x22 0 32M')
  await demo.act('kill', 'p3')
  putBack()
  await demo.act('start', 'p3')
  const status = await demo.waitFor(
    'it is said that writes were lost',
    ({ reasons }) => reasons.some(reason => reason.code === 'last_copy_lost_writes'),
    limitMs,
  )
  const said = status.reasons.find(reason => reason.code === 'last_copy_lost_writes')!
  assert.match(said.next, 'shoal volume recover one')
  const waits = await io(uri, 'read -P 0x22 0 32M').catch(error => String(error))
  assert.not.match(waits, /verification failed|32 MiB/, 'it waits')
  const args = ['volume', 'recover', 'one', '--allow-data-loss', '--confirm', 'one', '--yes']
  const done = await demo.json<Plan>('p1', ...args)
  assert.ok(done.groups > 0)
  assert.equal([done.hopeless, done.refused], [0, 0])
  // By the head that was there all the time.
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

/** What waits for ever is ended. */
function io(uri: string, command: string): Promise<string> {
  return tool('timeout', '30', 'qemu-io', '-f', 'raw', '-c', command, uri)
}

/** Of a run that ended before what is written next. */
async function save(): Promise<void> {
  await demo.act('stop', 'p3')
  copyFileSync(disk.path, saved, constants.COPYFILE_FICLONE)
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
}

function putBack(): void {
  copyFileSync(saved, disk.path, constants.COPYFILE_FICLONE)
}

async function untilReason(wanted: RegExp): Promise<void> {
  const end = Date.now() + limitMs
  for (let said = ''; !wanted.test(said); ) {
    if (Date.now() > end) throw new Error(`disk ${disk.id} says: ${said}`)
    await sleep(500)
    const ran = await demo.shoal('p3', 'disk', 'show', String(disk.id), '--json')
    said = ran.code === 0 ? ((JSON.parse(ran.stdout) as Disk).reason ?? '') : ran.stderr
  }
}

lastCopy.run()
