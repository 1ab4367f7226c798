// Adds a tie-breaker, a witness and a client to two peers with disks. The witness provides the quorum
// when one of the two fails, and the client uses a volume without storing any of it.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('witnesses and clients')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
let uri = ''

before(test, async () => {
  await demo.up('--peers', '2', '--disk-size', '128MiB', '--no-volume')
  await createPolicy(api(), 'two', { copies: 2, min_in_sync: 1, pg_count: 4 })
  await createVolume(api(), 'v', 2 ** 24, 'two')
})
test.after(() => demo.down())

/** Starts a peer, joins it with `flag`, and returns the address of its API. */
async function join(name: string, flag: '--witness' | '--client'): Promise<string> {
  const server = `unix:${peerPaths((await demo.startNonMember(name)).dir).apiSocket}`
  const { token } = await api().call('cluster.token', { body: { ttl_ms: hangGuardMs } })
  const joined = await runShoal(['cluster', 'join', token, flag, '--server', server])
  assert.is(joined.code, 0, joined.stderr)
  assert.match(joined.stdout, `${name} joined cluster demo`)
  assert.match(
    (await runShoal(['peer', 'list', '--server', server])).stdout,
    /VERSION.* \d+\.\d+\.\d+/s,
  )

  return server
}

test('with a tie-breaker, both peers vote', async () => {
  const { state, voters } = await demo.json<{ state: string; voters: string[] }>(
    'p2',
    'cluster',
    'tie-breaker',
    `file://${demo.dir}`,
  )
  assert.equal([state, voters], ['ready', ['p1', 'p2']])
})

test('a client uses a volume, and only a witness becomes the third voter', async () => {
  const client = apiOf(await join('c1', '--client'))
  uri = (await exportAt(client, 'v', { limitMs: hangGuardMs })).uri
  await qemuIo(uri, 'write -P 1 0 1M')
  await join('w1', '--witness')
  const { voters } = await demo.waitForCluster('three voters', 'p1', one => one.voters.length === 3)
  assert.equal(voters.toSorted(), ['p1', 'p2', 'w1'])
})

test('the only peer that does not vote learns of changes by gossip', async () => {
  let changes = 0
  const peers = await poll(hangGuardMs, 200, async () => {
    const listed = await api().call('peer.list', { query: { changes: true } })
    // A change of the voters has no timestamp, and thus no delay.
    const timed = listed.map(peer => peer.newest_change).filter(one => one?.delay_ms !== null)
    if (timed.some(one => one?.source === 'gossip')) return listed
    await createVolume(api(), `change${++changes}`, 2 ** 20, 'two')
    return undefined
  })
  const client = peers?.find(peer => peer.name === 'c1')?.newest_change
  assert.is(client?.source, 'gossip')
  assert.type(client?.delay_ms, 'number')
  const metrics = await api().text('/metrics')
  assert.match(metrics, /^shoal_log_newest_index\{source="raft"\} \d+$/m)
})

test('the client continues when one of the two peers with disks is killed', async () => {
  await demo.waitFor('two replicas', ({ volumes }) => volumes.degraded + volumes.blocked === 0)
  await demo.killAtOnce('p2')
  await qemuIo(uri, 'write -P 2 1M 1M', 'read -P 1 0 1M', 'read -P 2 1M 1M')
})

test.run()
