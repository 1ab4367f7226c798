// Checks that a peer's NBD exports follow their volumes through a rename, and through a takeover
// and return, and that snapshots and clones export the right data.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import type { Command } from '../../../src/data/command.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, retry } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { SharedCluster } from '../../helpers/cluster/shared-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

interface Exported {
  id: number
  uri: string
}

const pollMs = 50

const test = suite('exports')
const demo = new SharedCluster()
before(test, () => demo.acquire())
test.after(() => demo.release())

test('a renamed volume is exported only under its new name, and its old name is reusable', async () => {
  const old = await exportNew('a')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x11 0 1M', old.uri)
  const refused = await demo.shoal('p1', 'volume', 'rename', 'a', 'b')
  assert.is(refused.code, 5, refused.stderr)
  await demo.json('p1', 'volume', 'rename', 'a', 'b', '--force')
  await expectNames(old.uri, ['b'])
  const next = await exportNew('a')
  await expectNames(old.uri, ['b'])
  await demo.json('p1', 'export', 'delete', String(old.id))
  await expectNames(next.uri, ['a'])
  await expectByte(next.uri, 0)
})

test('a volume can be exported again at the peer from which it was taken over', async () => {
  const { uri } = await exportNew('back')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x22 0 1M', uri)
  await attachForDevice('back')
  const there = await create('p2', 'back', '--takeover')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x33 0 1M', there.uri)
  await demo.json('p2', 'export', 'delete', String(there.id))
  const again = await create('p1', 'back')
  await expectByte(again.uri, 0x33)
})

test('a volume is blank until its first write, and again after a discard', async () => {
  const { uri } = await exportNew('blank')
  const api = demo.api('p2')
  const isBlank = () =>
    poll(hangGuardMs, pollMs, () =>
      api.call('volume.blank', { params: { name: 'blank' } }).catch(() => undefined),
    )
  assert.equal(await isBlank(), { blank: true })
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x44 9M 512', uri)
  assert.equal(await isBlank(), { blank: false })
  await tool('qemu-io', '-f', 'raw', '-d', 'unmap', '-c', 'discard 0 16M', uri)
  assert.equal(await isBlank(), { blank: true })
})

test('a snapshot can be exported, cloned, rolled back to and merged away', async () => {
  const [p1, p2] = [apiOf(demo.peer('p1').server), apiOf(demo.peer('p2').server)]
  const serve = async (volume: string, api = p1) =>
    (await api.call('export.create', { body: { volume, kind: 'nbd' } })).uri
  const release = (name: string, api = p1) =>
    retry(hangGuardMs, () => api.call('export.delete_of_volume', { params: { name } }))
  const fill = (uri: string, byte: number) =>
    tool('qemu-io', '-f', 'raw', '-c', `write -P ${byte} 0 1M`, uri)
  const take = (name: string) =>
    p2.call('snapshot.create', {
      body: { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false },
    })
  await p1.call('volume.create', {
    body: { name: 'v', size: 2 ** 22, policy: null, block_size: 512 },
  })
  const uri = await serve('v')
  await fill(uri, 1)
  await take('v@one')
  await fill(uri, 2)
  const snapshot = await serve('v@one', p2)
  await expectByte(snapshot, 1)
  await tool('nbdinfo', '--is', 'read-only', snapshot)
  await Promise.all([release('v@one', p2), release('v')])

  await take('v@two')
  await p1.call('volume.clone', { params: { name: 'v@two' }, body: { names: ['c'], policy: null } })
  await p1.call('snapshot.rollback', {
    params: { name: 'v@one' },
    body: { undo: false, dry_run: false },
  })
  await expectByte(await serve('v'), 1)
  await fill(uri, 3)
  const body = { snapshots: ['v@one', 'v@two'], force: false, dry_run: false }
  await p1.call('snapshot.delete', { body })
  await expectByte(await serve('c'), 2)
  await release('c')
  await p1.call('volume.delete', { params: { name: 'c' }, query: { purge: true } })
  const isMerged = async () =>
    (await p1.call('volume.show', { params: { name: 'v' } })).used === 2 ** 20 || undefined
  assert.ok(await poll(hangGuardMs, pollMs, isMerged), 'the space of the snapshots was not freed')
  await expectByte(uri, 3)
})

/** Creates a volume and exports it at p1. */
async function exportNew(volume: string): Promise<Exported> {
  await demo.json('p1', 'volume', 'create', volume, '--size', '16MiB')
  return create('p1', volume)
}

function create(peer: string, volume: string, ...more: string[]): Promise<Exported> {
  return demo.json(peer, 'export', 'create', volume, '--nbd', ...more)
}

async function expectByte(uri: string, byte: number): Promise<void> {
  const read = await tool('qemu-io', '-r', '-f', 'raw', '-c', `read -P ${byte} 0 1M`, uri)
  assert.not.match(read, /verification failed/)
}

/** Waits until the socket of `uri` lists exactly the exports of the volumes in `names`. */
async function expectNames(uri: string, names: string[]): Promise<void> {
  const socket = new URL(uri).searchParams.get('socket')!
  const list = async () => {
    const listing = await tool('nbdinfo', '--list', '--json', `nbd+unix:///?socket=${socket}`)
    const entries = JSON.parse(listing).exports as { 'export-name': string }[]
    return entries.map(entry => entry['export-name'].split('~')[0]!).sort()
  }
  let found: string[] = []
  await poll(hangGuardMs, pollMs, async () => {
    found = await list()
    return found.join() === names.join() || undefined
  })
  assert.equal(found, names)
}

/**
 * Records a ublk attachment at p1 by proposing it directly, since the test machine may lack ublk.
 * The cluster remembers such an attachment as fenced after a takeover.
 */
async function attachForDevice(name: string): Promise<void> {
  const { dir, id } = demo.peer('p1')
  const volumes = await demo.json<{ id: number; name: string }[]>('p1', 'volume', 'list')
  const volume = volumes.find(one => one.name === name)!.id
  const attach = { type: 'attach', volume, peer: id, via: 'ublk', read_only: false, queues: 0 }
  const socketPath = peerPaths(dir).dataSocket
  const init = { socketPath, clock: systemClock, onEvent: () => {}, onClose: () => {} }
  const { client } = await DataClient.connect(init)
  const command = { ...attach, takeover: null } as unknown as Command
  const { outcome } = await client.request('propose', { command, proposal_id: '7'.repeat(32) })
  client.close()
  assert.ok('applied' in outcome, JSON.stringify(outcome))
}

test.run()
