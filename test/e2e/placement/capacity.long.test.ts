// Usable space on unequal disks, and background data movement that does not fit.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'

const mib = 2 ** 20
const limitMs = 120_000
const pollMs = 200

function df(demo: DemoCluster): Promise<Reply<'capacity.show'>> {
  return apiOf(demo.peer('p1').server).call('capacity.show')
}

/** Returns the first disk of a peer. Disk IDs depend on the order in which the peers started. */
async function diskOf(demo: DemoCluster, peer: string) {
  return (await df(demo)).disks.find(disk => disk.peer === peer)!
}

async function exportNewVolume(demo: DemoCluster, copies: number): Promise<string> {
  await demo.json('p1', 'policy', 'create', 'data', '--replicas', String(copies))
  await demo.json('p1', 'volume', 'create', 'v', '--size', '1GiB', '--policy', 'data')
  return (await demo.json<{ uri: string }>('p1', 'export', 'create', 'v', '--nbd')).uri
}

function io(uri: string, ...commands: string[]): Promise<string> {
  return tool('qemu-io', '-f', 'raw', ...commands.flatMap(command => ['-c', command]), uri)
}

function hasCode(code: string): (status: StatusResult) => boolean {
  return status => status.reasons.some(reason => reason.code === code)
}

/** Waits until the disks report `bytes` in total, and returns the report. */
async function reported(demo: DemoCluster, bytes: number): Promise<Reply<'capacity.show'>> {
  const found = await poll(limitMs, pollMs, async () => {
    const view = await df(demo)
    const isComplete = view.disks.every(disk => disk.used !== null)
    return isComplete && view.raw.used >= bytes ? view : undefined
  })
  assert.ok(found, `the disks never reported ${bytes} bytes`)
  return found
}

const unequal = suite('usable space with peers of 512, 512 and 128 MiB')
const mixed = new DemoCluster()
before(unequal, async () => {
  await mixed.up('--disk-size', '128MiB', '--no-volume')
  for (const peer of ['p1', 'p2'])
    await mixed.json(peer, 'disk', 'add', join(mixed.dir, `${peer}.img`), '--size', '384MiB')
})
unequal.after(() => mixed.down())

unequal('df predicts the ENOSPC, and status warns before it', async () => {
  const uri = await exportNewVolume(mixed, 3)
  const empty = await reported(mixed, 0)
  assert.equal(
    empty.disks.map(disk => disk.size / mib),
    [128, 128, 128, 384, 384],
  )
  const { available, limited_by } = empty.policies.find(one => one.name === 'data')!
  assert.is(limited_by?.peer, 'p3')
  const predicted = Math.floor(available! / mib)

  const most = Math.ceil(0.85 * predicted)
  await io(uri, `write 0 ${most}M`)
  await mixed.waitFor('a warning', hasCode('disk_nearly_full'), limitMs)
  await mixed.waitForFold()
  const [volume] = await mixed.json<Reply<'volume.list'>>('p1', 'volume', 'list')
  assert.is(volume!.used, most * mib)
  const limit = /\d+(\.\d+)?MiB, limited by disk \d on p3 \(8\d % full\)/
  for (const command of [
    ['status', '--details'],
    ['policy', 'show', 'data'],
  ])
    assert.match((await mixed.shoal('p1', ...command)).stdout, limit)
  assert.match((await mixed.shoal('p1', 'df')).stdout, /^data +3 replicas .* disk \d /m)

  let written = most
  for (; ; written++) {
    const error = await io(uri, `write ${written}M 1M`).then(() => null, String)
    if (error === null) continue
    assert.match(error, 'No space left on device')
    break
  }
  assert.ok(Math.abs(written - predicted) <= 3, `predicted ${predicted} MiB, wrote ${written}`)
})

unequal('a dead disk neither counts nor limits', async () => {
  await mixed.act('kill', 'p3')
  await mixed.waitFor('p3 is down', hasCode('peer_down'), limitMs)
  const { raw, policies } = await df(mixed)
  assert.is(raw.total, 1024 * mib)
  const { state, used } = await diskOf(mixed, 'p3')
  assert.equal([state, used], ['down', null])
  assert.ok(policies.find(one => one.name === 'data')!.available! > 256 * mib)
})

unequal.run()

const tight = suite('data movement that does not fit on three disks of 256 MiB')
const demo = new DemoCluster()
let uri = ''
let writtenMib = 0
let probes = 0

before(tight, async () => {
  await demo.up('--disk-size', '256MiB', '--no-volume')
  uri = await exportNewVolume(demo, 2)
  writtenMib = 240
  await io(uri, `write -P 0x5a 0 ${writtenMib}M`)
  await reported(demo, 2 * writtenMib * mib)
})
tight.after(() => demo.down())

/** Waits until movement has stopped with `code`, and checks that clients can still write. */
async function assertStops(code: string): Promise<StatusResult> {
  // Movement resumes for as long as a disk turns out to have room, so wait for the usage to settle.
  for (let last = -1, used = 0; used !== last; used = (await df(demo)).raw.used) {
    last = used
    await demo.waitFor(code, hasCode(code), limitMs)
    await sleep(12_000)
  }
  for (const { id, fill } of (await df(demo)).disks) assert.ok(fill! < 0.96, `disk ${id}: ${fill}`)
  // These blocks are in different extents, so they reach all disks.
  await io(uri, ...[0, 1, 2, 3].map(() => `write ${300 + 4 * probes++}M 256k`))
  return demo.waitFor(code, hasCode(code), limitMs)
}

function waitUntilRedundant(): Promise<StatusResult> {
  const isRedundant = ({ volumes, peers }: StatusResult) =>
    volumes.degraded + volumes.blocked === 0 && peers.every(peer => peer.state !== 'down')
  return demo.waitFor('all replicas are in sync', isRedundant, limitMs)
}

tight('status warns in advance that the loss of a peer could not be repaired', async () => {
  await demo.waitFor('a warning', hasCode('no_rebuild_headroom'), limitMs)
})

tight('status reports a rebuild that stops before the disks are full', async () => {
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', '10s')
  await demo.act('kill', 'p3')
  const { reasons, tasks } = await assertStops('movement_no_space')
  assert.ok(tasks.some(task => task.kind === 'rebuild'))
  assert.not(tasks.some(task => task.kind === 'rebalance'))
  assert.match(reasons.find(one => one.code === 'degraded')!.next, 'add disks')
})

tight('the peer returns and restores the redundancy', async () => {
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', '1h')
  await demo.act('start', 'p3')
  await waitUntilRedundant()
})

tight('a drain stops too', async () => {
  assert.match((await demo.shoal('p1', 'peer', 'drain', 'p3', '--dry-run')).stdout, 'will not fit')
  assert.match((await demo.shoal('p1', 'peer', 'drain', 'p3')).stderr, '--confirm p3')
  await demo.json('p1', 'peer', 'drain', 'p3', '--confirm', 'p3')
  await assertStops('movement_no_space')
  const drain = await demo.json<Reply<'task.show'>>('p1', 'task', 'show', 'drain-peer-p3')
  assert.is(drain.state, 'no_space')
})

tight('a disk beyond the threshold still catches up', async () => {
  const fillOfP2 = async () => (await diskOf(demo, 'p2')).fill!
  for (let at = 500; (await fillOfP2()) < 0.91; at += 4) {
    await io(uri, `write ${at}M 2M`)
    await sleep(2_500)
  }
  await demo.act('kill', 'p2')
  await io(uri, `write -P 0x5a 0 64M`)
  await demo.act('start', 'p2')
  await waitUntilRedundant()
})

tight('an added replica stops too, and continues once data is discarded', async () => {
  await demo.json('p1', 'peer', 'undrain', 'p3')
  await demo.json('p1', 'policy', 'set', 'data', '--replicas', '3', '--confirm', 'data')
  await assertStops('movement_no_space')
  await io(uri, 'discard 100M 924M')
  await waitUntilRedundant()
  await io(uri, 'read -P 0x5a 0 100M')
})

tight.run()
