// Adds a tie-breaker, a witness and a client to two peers with disks. The witness provides the quorum
// when one of the two fails, and the client uses a volume without storing any of it.

import { mkdirSync, writeFileSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { decrypt, encrypt } from '../../../src/services/credentials/secrets.ts'
import { parseAgeKey } from '../../../src/services/protection/backups/targets/age-key.ts'
import { loadAuthoritySeed } from '../../../src/services/remote-api/authority-key.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { askData, propose } from '../../helpers/cluster/data-socket.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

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

test('a witness cannot decrypt the key of a backup target, and forwards its requests', async () => {
  const dir = `${demo.dir}/w1`
  const { apiSocket, ...paths } = peerPaths(dir)
  const state = () => askData<ClusterState>(dir, 'state.get')
  const { authority_key } = await state()
  const seed = (await poll(
    hangGuardMs,
    100,
    async () => (await loadAuthoritySeed(paths, authority_key)) ?? undefined,
  ))!
  const key = parseAgeKey(goldenKey).toString('hex')
  const canRead = async () => {
    const { sites, documents } = await state()
    const outer = decrypt(seed, sites.targets[0]!.sealed)!.toString()
    const copies = documents.filter(one => one.key.startsWith('backup-inner-key/'))
    const sealed = copies.flatMap(one => Object.values(JSON.parse(one.body)))
    const { secrets } = await askData<{ secrets: unknown[] }>(dir, 'secret.open', { sealed })
    return outer.includes(key) || secrets.some(one => one !== null)
  }
  mkdirSync(`${demo.dir}/nas`)
  writeFileSync(`${demo.dir}/key`, goldenKey)
  const onWitness = async (line: string) => {
    const { code, stderr } = await runShoal([...line.split(' '), '--server', `unix:${apiSocket}`])
    assert.is(code, 0, stderr)
  }
  await onWitness(`backup target add nas file://${demo.dir}/nas --key-file ${demo.dir}/key`)
  await onWitness('backup create v --to nas --wait')
  assert.not(await canRead())

  // Release 2.0 has encrypted the secrets for all voters.
  const { sites, documents } = await state()
  const sealed = encrypt(seed, Buffer.from(JSON.stringify({ s3: null, key })))
  const copies = documents.find(one => one.key === 'backup-inner-key/nas')!
  const commands = [
    { type: 'set_backup_target', target: { ...sites.targets[0], sealed } },
    {
      type: 'write_documents',
      writes: [{ key: copies.key, expected: copies.version, volume: null, body: null }],
    },
  ]
  assert.is(await propose(dir, { type: 'batch', commands }), 'applied')
  await until('the conversion', async () => !(await canRead()))
  for (const peer of ['p1', 'p2']) await demo.json(peer, 'backup', 'verify', 'nas/v')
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
