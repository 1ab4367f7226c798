// Deletes, restores, protects and purges volumes on real peers, and checks what the history says.
import { userInfo } from 'node:os'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { SharedCluster } from '../../helpers/cluster/shared-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('recycle bin and history')
const demo = new SharedCluster()
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const named = (name: string) => ({ params: { name } })

let earlierEntriesEnd = 0

/** Lists the entries of the history that this file has caused. */
async function history(peer: string, match: string) {
  const entries = await api(peer).call('history.list', { query: { match } })
  return entries.filter(entry => entry.id > earlierEntriesEnd)
}

before(test, async () => {
  await demo.acquire()
  // A peer records its pending entries before it lists them.
  for (const { name } of demo.peers)
    earlierEntriesEnd = (await history(name, 'volume.')).at(-1)?.id ?? earlierEntriesEnd
})
test.after(() => demo.release())

test('a deleted volume returns with its data after its name was reused', async () => {
  const { id } = await create('db')
  await io('db', 'write -P 0x11 0 1M')
  await demo.json('p1', 'volume', 'delete', 'db', '--confirm', 'db')
  assert.equal(await api().call('volume.list'), [])
  assert.match((await demo.shoal('p1', 'df')).stdout, 'recycle bin: 1 volume, 1MiB used')
  assert.match(
    (await demo.shoal('p1', 'volume', 'list', '--deleted')).stdout,
    new RegExp(`^db~${id} +16MiB +1MiB`, 'm'),
  )
  await create('db')
  const taken = await failure(api().call('volume.restore', named('db')), 'exists')
  assert.match(taken.next!, `shoal volume restore db~${id} --as NEW`)
  await demo.json('p2', 'volume', 'restore', `db~${id}`, '--as', 'old')
  await io('old', 'read -P 0x11 0 1M')
})

test('a protected volume stays, and a purge or the expiry ends a deleted one', async () => {
  const { id } = await api().call('volume.show', named('old'))
  await demo.json('p1', 'volume', 'set', 'old', '--protect')
  await failure(api().call('volume.delete', named('old')), 'refused')
  await api().call('volume.set', { ...named('old'), body: { protect: false } })
  await api().call('volume.delete', named('old'))
  await demo.json('p1', 'cluster', 'set', '--volume-retention', '1s')
  await api().call('volume.delete', named('db'))
  await until('the expiry', async () => (await history('p1', 'volume.expire')).length > 0)
  const { purged } = await demo.json<{ purged: string[] }>(
    'p1',
    'volume',
    'purge',
    '--all',
    '--confirm',
    'all',
  )
  assert.equal(purged, [`old~${id}`])
  await until('the disks to purge', async () => (await api().call('volume.list')).length === 0)
})

test('a revoked join token is no longer open', async () => {
  const { id } = await demo.json<{ id: string }>('p1', 'cluster', 'token')
  const listed = async () => (await demo.shoal('p2', 'cluster', 'token', '--list')).stdout
  assert.match(await listed(), new RegExp(`^${id} +open`, 'm'))
  await demo.json('p1', 'cluster', 'token', '--revoke', id)
  assert.not.match(await listed(), id)
})

test('another peer lists each change and refusal with its user', async () => {
  const read = () => history('p3', 'volume.')
  await until('all outcomes', async () => (await read()).every(one => one.outcome !== 'started'))
  const user = `user ${userInfo().username}`
  const line = (one: Awaited<ReturnType<typeof read>>[number]) =>
    `${one.actor.replace(/ \(login .*/, '')}: ${one.operation} ${one.outcome}`
  assert.equal(
    (await read()).map(line).filter(one => !one.includes('volume.create')),
    [
      `${user}: volume.delete done`,
      `${user}: volume.restore refused`,
      `${user}: volume.restore done`,
      `${user}: volume.set done`,
      `${user}: volume.delete refused`,
      `${user}: volume.set done`,
      `${user}: volume.delete done`,
      `${user}: volume.delete done`,
      'cluster: volume.expire done',
      `${user}: volume.purge done`,
    ],
  )
  const { stdout } = await demo.shoal('p3', 'history', '--outcome', 'refused')
  assert.match(stdout, /p1 +refused +volume\.delete {"name":"old"} \(refused: old is protected/)
})

function create(name: string) {
  const body = { name, size: 16 * 2 ** 20, policy: null, block_size: 512 } as const
  return api().call('volume.create', { body })
}

/** Exports the volume for one command of qemu-io. */
async function io(volume: string, command: string): Promise<void> {
  const { id, uri } = await demo.json<{ id: number; uri: string }>('p1', 'export', 'create', volume)
  await tool('qemu-io', '-f', 'raw', '-c', command, uri)
  await api().call('export.delete', { params: { id }, query: { force: true } })
}

async function until(what: string, isMet: () => Promise<boolean>): Promise<void> {
  const isDone = await poll(hangGuardMs, 50, async () => (await isMet()) || undefined)
  assert.ok(isDone, `waited in vain for ${what}`)
}

test.run()
