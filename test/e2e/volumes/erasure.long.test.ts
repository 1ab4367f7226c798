// Runs a 4+2 policy on seven peers. The features of volumes are compared with a local image. Failures
// are injected under a load whose history must be linearizable, so no acknowledged write may be lost.
import { copyFileSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { FailoverClient } from '../../helpers/clients/failover-client.ts'
import { type BlockClient, History } from '../../helpers/clients/history.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, exportAt, retry } from '../../helpers/cluster/api.ts'
import { DemoCluster, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const MiB = 2 ** 20
const extentBlocks = 1024
const extents = 32
const range = (count: number) => Array.from({ length: count }, (_, index) => index)
const names = range(7).map(index => `p${index + 1}`)
/** Three rows of each extent. The load skips every third block, which a write hole would damage. */
const blocks = range(extents).flatMap(extent => range(12).map(at => extent * extentBlocks + at))

const test = suite('erasure coding')
const demo = new DemoCluster()
const history = new History()
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const shoal = <T>(line: string) => demo.json<T>('p1', ...line.split(' '))
const image = (name: string) => join(demo.dir, `${name}.img`)
const hasReason = (code: string) => (status: StatusResult) =>
  status.reasons.some(one => one.code === code)
/** The peer at which the load runs; the second one is its fallback. */
let heads = ['p1']
const load = new FailoverClient({
  history,
  volume: 'db',
  base: 0,
  blocks: blocks.filter(block => block % 3 !== 0),
  peers: () => heads.map(peer => api(peer)),
})

before(test, async () => {
  await demo.up('--peers', '7', '--disk-size', '256MiB', '--no-volume', '--timeout', '2m')
  await shoal('policy create ec --ec 4+2 --groups 16')
  await shoal('policy create three --replicas 3 --groups 16')
  const hasVoters = async () => (await api().call('cluster.show')).voters.length === 5 || undefined
  assert.ok(await poll(hangGuardMs, 200, hasVoters))
  await demo.waitHealthy()
})
test.after.each(() => load.stop())
test.after(() => demo.down())

async function uriOf(volume: string, peer = 'p1'): Promise<string> {
  return (await exportAt(api(peer), volume, { limitMs: hangGuardMs })).uri
}

/** Applies qemu-io commands to a volume and to its image, and compares the two. */
async function change(volume: string, ...commands: string[]): Promise<void> {
  const args = ['-f', 'raw', '-d', 'unmap', ...commands.flatMap(command => ['-c', command])]
  for (const target of [image(volume), await uriOf(volume)])
    assert.not.match(await tool('qemu-io', ...args, target), /failed/)
  await assertEqual(volume, volume)
}

async function assertEqual(volume: string, expected: string): Promise<void> {
  await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', image(expected), await uriOf(volume))
}

async function waitForStored(volume: string, bytes: number): Promise<Reply<'volume.show'>> {
  let last: Reply<'volume.show'> | undefined
  await poll(hangGuardMs, 200, async () => {
    last = await api().call('volume.show', { params: { name: volume } })
    return last.stored === bytes || undefined
  })
  assert.is(last!.stored, bytes)
  return last!
}

/** Calls `use` for all of `blocks` over one connection, and returns the results. */
async function onBlocks<T>(
  uri: string,
  record: History,
  use: (client: BlockClient, block: number) => Promise<T>,
): Promise<T[]> {
  const socket = (await poll(
    hangGuardMs,
    100,
    async () => (await NbdSocket.open(uri)) ?? undefined,
  ))!
  const guard = setTimeout(() => socket.close(), hangGuardMs)
  const client = record.client(socket)
  const results = await Promise.all(blocks.map(block => use(client, block)))
  clearTimeout(guard)
  assert.not(socket.isGone, 'the requests did not complete')
  socket.close()
  return results
}

/** Reads every block of the load, and checks the history so far. */
async function verify(peer = 'p1'): Promise<void> {
  const values = await onBlocks(await uriOf('db', peer), history, (one, block) => one.read(block))
  assert.equal(
    blocks.filter((_, at) => values[at] === null),
    [],
    'these blocks are unreadable',
  )
  await history.expectLinearizable()
}

const progress = () => load.waitForReplies(300, hangGuardMs)

async function startLoad(): Promise<void> {
  load.start(0)
  await progress()
}

async function restart(...peers: string[]): Promise<void> {
  for (const peer of peers) await demo.act('start', peer)
  await demo.waitHealthy()
}

async function assertScrubIsClean(volume: string): Promise<void> {
  const { disks } = await shoal<NonNullable<Reply<'volume.scrubbed'>>>(
    `volume scrub ${volume} --wait`,
  )
  assert.ok(disks.some(({ result }) => result!.blocks > 0))
  assert.equal(
    disks.filter(({ result }) => result!.bad + result!.lost + result!.postponed > 0),
    [],
  )
}

test('whole rows take (k+m)/k of their size, and a lone block takes 1+m blocks', async () => {
  await shoal('volume create v --size 32MiB --policy ec')
  writeFileSync(image('v'), '')
  truncateSync(image('v'), 32 * MiB)
  await change('v', 'write -P 1 0 16M')
  assert.is((await waitForStored('v', 24 * MiB)).used, 16 * MiB)
  await change('v', 'write -P 2 20M 4k')
  await waitForStored('v', 24 * MiB + 3 * 4096)
  // The operator's guide derives the excess of sparse rows from this figure.
  const totals = await tool('nbdinfo', '--map', '--totals', await uriOf('v'))
  assert.match(totals, new RegExp(`^ *${16 * MiB + 4096} .* data$`, 'm'))
  await change('v', 'discard 8M 16M')
  await waitForStored('v', 12 * MiB)
})

test('512-byte writes, ragged writes, discards and a resize', async () => {
  const ragged = ['write -P 3 512 512', 'write -P 4 15872 1024', 'write -P 5 4093k 70k']
  await change('v', ...ragged, 'discard 36k 8k', 'write -z 1020k 9k', 'write -P 6 9M 512')
  await shoal('volume resize v 48MiB')
  truncateSync(image('v'), 48 * MiB)
  await change('v', 'write -P 7 32764k 12k', 'write -P 8 49148k 4k')
})

test('a snapshot, a replicated clone of it, and send and receive', async () => {
  await shoal('snapshot create v@a')
  for (const copy of ['a', 'clone']) copyFileSync(image('v'), image(copy))
  await change('v', 'write -P 9 4k 4k', 'discard 2M 4k', 'write -P 10 12M 1M')
  await shoal('snapshot create v@b')
  await assertEqual('v@a', 'a')
  await shoal('volume clone v@a clone --policy three')
  await change('clone', 'write -P 11 8k 512', 'discard 64k 4k')
  const transfer = (send: string, receive: string) => {
    const line = `"$0" snapshot send ${send} | "$0" snapshot receive ${receive}`
    const server = `SHOAL_SERVER=${demo.peer('p1').server}`
    return tool('env', server, 'bash', '-o', 'pipefail', '-c', line, shoalPath)
  }
  await transfer('v@a', 'copy --policy ec')
  await transfer('v@b --from a', 'copy')
  await assertEqual('copy', 'v')
  await assertScrubIsClean('v')
  await shoal('snapshot delete copy@a copy@b --confirm a')
  await demo.waitFor('the merges', status => status.tasks.length === 0)
  await assertEqual('copy', 'v')
})

test('kill -9 of all peers loses no acknowledged write', async () => {
  await shoal(`volume create db --size ${extents * 4}MiB --policy ec`)
  const acks = await onBlocks(await uriOf('db'), history, (one, block) => one.write(block))
  assert.ok(acks.every(Boolean))
  await startLoad()
  await demo.killAtOnce(...names)
  await load.stop()
  await demo.up('--no-volume', '--timeout', '2m')
  await demo.waitHealthy()
  await verify()
})

test('with the default minimum, the loss of two peers blocks writes but not reads', async () => {
  await demo.killAtOnce('p6', 'p7')
  await demo.waitFor('blocked writes', hasReason('writes_blocked'))
  await verify()
  await assertEqual('v', 'v')
  await assertEqual('clone', 'clone')
  await shoal('policy set ec --min-in-sync 4')
  await startLoad()
  await demo.waitFor('a warning', ({ reasons }) =>
    reasons.some(one => one.message.includes('no redundancy left')),
  )
  await restart('p6', 'p7')
})

// The positions of a pair differ from PG to PG. Each pair also relies on the resync of the last one.
test('I/O continues without any two peers', async () => {
  await startLoad()
  for (const pair of [
    ['p2', 'p3'],
    ['p4', 'p5'],
  ]) {
    await demo.killAtOnce(...pair)
    await progress()
    await verify()
    await restart(...pair)
  }
})

test('another peer takes over when the head is lost while the volume is degraded', async () => {
  heads = ['p1', 'p2']
  await startLoad()
  await demo.killAtOnce('p3')
  await progress()
  await demo.killAtOnce('p1')
  heads = ['p2']
  await progress()
  await load.stop()
  await verify('p2')
  await restart('p1', 'p3')
  heads = ['p1']
  await exportAt(api(), 'db', { takeover: true, limitMs: hangGuardMs })
  await verify()
})

test('lost shards are rebuilt on the spare peer, and are good enough to decode from', async () => {
  await startLoad()
  await shoal('cluster set --rebuild-after 5s')
  await demo.killAtOnce('p7')
  await demo.waitFor('the failure', hasReason('degraded'))
  await demo.waitFor('the rebuild', status => !hasReason('degraded')(status))
  await shoal('cluster set --rebuild-after 10m')
  await demo.killAtOnce('p6')
  await progress()
  await verify()
  await assertEqual('v', 'v')
  await restart('p6', 'p7')
})

test('a drain moves all shards of a peer, and a scrub then finds the parity correct', async () => {
  await startLoad()
  await shoal('peer drain p5')
  const isEmpty = async () =>
    (await api().call('peer.show', { params: { name: 'p5' } })).groups === 0 || undefined
  assert.ok(await poll(hangGuardMs, 200, isEmpty), 'the drain did not finish')
  await verify()
  await assertScrubIsClean('db')
  await shoal('peer undrain p5')
  await demo.waitFor('the rebalance', status => status.tasks.length === 0)
})

test('the policy changes in both directions under load, and resumes after a crash', async () => {
  const show = (peer = 'p1') =>
    retry(hangGuardMs, () => api(peer).call('volume.show', { params: { name: 'db' } }))
  await demo.waitHealthy()
  await startLoad()
  await shoal('volume set db --policy three --wait')
  assert.is((await show()).redundancy, '3 replicas')
  await progress()
  await verify()
  await api().call('volume.set_policy', {
    params: { name: 'db' },
    body: { policy: 'ec', dry_run: false },
  })
  await demo.killAtOnce('p1')
  const isInterrupted = async () => (await show('p2')).conversion ?? undefined
  assert.ok(await poll(hangGuardMs, 100, isInterrupted), 'the change ended before the crash')
  await restart('p1')
  await shoal('volume set db --policy ec --wait')
  const { redundancy, conversion } = await show()
  assert.equal([redundancy, conversion], ['4+2', null])
  await progress()
  await load.stop()
  await verify()
  await waitForStored('db', blocks.length * 4096 * 1.5)
})

/** A 2+1 volume with data in `blocks`, which is about to lose two shards of some of its PGs. */
class DoomedVolume {
  readonly #history = new History()
  readonly #name: string

  constructor(name: string) {
    this.#name = name
  }

  /** Creates and fills the volume. Returns two peers other than p1 that share one of its PGs. */
  async create(): Promise<[string, string]> {
    const name = this.#name
    await shoal(`policy create ${name} --ec 2+1 --groups 16`)
    await shoal(`volume create ${name} --size ${extents * 4}MiB --policy ${name}`)
    await this.write()
    const { groups, disks } = await api().call('volume.layout', { params: { name } })
    const peers = groups[0]!.disks.map(id => disks.find(one => one.disk === id)!.peer)
    const [first, second] = peers.filter(peer => peer !== 'p1')
    return [first!, second!]
  }

  async write(isWanted: (block: number) => boolean = () => true): Promise<void> {
    const write = async (one: BlockClient, block: number) => !isWanted(block) || one.write(block)
    const acks = await onBlocks(await uriOf(this.#name), this.#history, write)
    assert.is(`${blocks.filter((_, at) => !acks[at])}`, '', 'writes failed')
  }

  /** Overwrites the first `count` blocks of each extent at once, which a row with lost blocks requires. */
  async replaceRows(count: number): Promise<void> {
    const writes = range(extents).flatMap(at => ['-c', `write -P 1 ${at * 4}M ${count * 4}k`])
    const output = await tool('qemu-io', '-f', 'raw', ...writes, await uriOf(this.#name))
    assert.not.match(output, /failed/)
  }

  /** Returns the blocks that fail to read, and asserts that all others have their latest data. */
  async unreadable(): Promise<number[]> {
    const uri = await uriOf(this.#name)
    const values = await onBlocks(uri, this.#history, (one, block) => one.read(block))
    await this.#history.expectLinearizable()
    return blocks.filter((_, at) => values[at] === null)
  }

  /** Recovers the volume, waits until its policy is in `state`, and returns the listed ranges. */
  async recover(state: string): Promise<Reply<'volume.recover'>['ranges']> {
    const name = this.#name
    const line = `volume recover ${name} --allow-data-loss --confirm ${name}`
    const { coded, stale, ranges } = await shoal<Reply<'volume.recover'>>(line)
    assert.ok(coded > 0 && stale === 0)
    const isRebuilt = async () =>
      (await api().call('policy.show', { params: { name } })).state === state || undefined
    assert.ok(await poll(hangGuardMs, 500, isRebuilt), `the policy did not become ${state}`)
    return ranges
  }
}

function waitUntilDown(...peers: string[]): Promise<unknown> {
  const downIn = (status: StatusResult) => status.peers.filter(one => one.state === 'down')
  const isExpected = (status: StatusResult) =>
    `${downIn(status)
      .map(one => one.name)
      .sort()}` === `${peers.toSorted()}`
  return demo.waitFor(`exactly ${peers} to be down`, isExpected)
}

test('a recovery with a stale shard returns no old data, and keeps the rows that it can prove', async () => {
  const volume = new DoomedVolume('stale')
  const [stale, lost] = await volume.create()
  // These writes leave the other data shard of their rows unchanged, so it has no trace of them.
  const isChanged = (block: number) => [0, 2].includes(block % extentBlocks)
  // A member cannot tell whether its unsettled shards were kept, so those would be lost too.
  await demo.waitForFold()
  await demo.killAtOnce(stale)
  await volume.write(isChanged)
  await demo.waitForFold(...names.filter(peer => peer !== stale))
  await demo.killAtOnce(lost)
  await demo.act('start', stale)
  await waitUntilDown(lost)
  await volume.recover('degraded')
  const unreadable = await volume.unreadable()
  const byExtent = [...Map.groupBy(unreadable, block => Math.floor(block / extentBlocks)).values()]
  // What remains of an extent is its parity, which proves the unchanged rows, or one of its data shards.
  const isMinimal = (failed: number[]) =>
    failed.every(block => block % extentBlocks < 4) ||
    failed.every(block => block % 2 === failed[0]! % 2)
  assert.ok(unreadable.length > 0 && byExtent.every(isMinimal), `${unreadable}`)
  await volume.replaceRows(12)
  await volume.write()
  assert.equal(await volume.unreadable(), [])
  await demo.act('start', lost)
  await demo.waitFor('the resync', ({ volumes }) => volumes.degraded + volumes.blocked === 0)
  assert.equal(await volume.unreadable(), [])
})

test('after the loss of more than m shards, a recovery gives EIO but never wrong data', async () => {
  const volume = new DoomedVolume('short')
  const lost = await volume.create()
  await demo.killAtOnce(...lost)
  await waitUntilDown(...lost)
  await shoal('cluster set --rebuild-after 5s')
  const ranges = await volume.recover('ok')
  const isListed = (block: number) =>
    ranges.some(({ offset, length }) => block * 4096 >= offset && block * 4096 < offset + length)
  const unreadable = await volume.unreadable()
  assert.ok(unreadable.length > 0 && unreadable.every(isListed))
  assert.ok((await demo.status()).reasons.some(one => one.code === 'ranges_lost'))
  await volume.replaceRows(12)
  await volume.write()
  assert.equal(await volume.unreadable(), [])
  await verify()
})

test.run()
