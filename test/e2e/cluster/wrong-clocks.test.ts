// Wall clocks jump by a year, first on the leader and then on all peers. Nothing may expire until the
// operator accepts the step.
import { X509Certificate } from 'node:crypto'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { ClockedCluster } from '../../helpers/cluster/clocked-cluster.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const dayMs = 86_400_000

requireRoot('a network namespace for each peer')
const test = suite('wrong clocks')
const net = new ClockedCluster({ peers: 3, diskBytes: 256 * 2 ** 20 })
const api = (peer = 'p2') => net.peer(peer).api

function shoal(line: string) {
  const env = { SHOAL_SERVER: peerPaths(net.peer('p2').dir).apiSocket }
  return runShoal(line.split(' '), { env })
}

async function succeed(line: string): Promise<string> {
  const { code, stdout, stderr } = await shoal(line)
  assert.is(code, 0, `${line}: ${stderr}`)
  return stdout
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const probe = async () => (await isTrue().catch(() => false)) || undefined
  assert.ok(await poll(hangGuardMs, 200, probe), `timed out waiting for ${what}`)
}

async function clockWarnings(peer?: string): Promise<string> {
  const { reasons } = await api(peer).call('status.show')
  const found = reasons.filter(one => ['clock_skew', 'expiry_suspended'].includes(one.code))
  return found.map(one => one.message).join('\n')
}

async function snapshots(): Promise<string[]> {
  return (await api().call('snapshot.list', { query: {} })).map(one => one.name)
}

/** Waits until the scheduler has taken two more snapshots, and so has also looked for expired ones. */
async function awaitScheduler(): Promise<void> {
  const { length } = await snapshots()
  await until('scheduled snapshots', async () => (await snapshots()).length >= length + 2)
}

async function assertNothingExpired(): Promise<void> {
  assert.ok((await snapshots()).includes('db@a'))
  assert.is((await api().call('token.list'))[0]!.state, 'active')
  const { time } = await api().call('time.show')
  assert.ok(Math.abs(Date.parse(time) - Date.now()) < dayMs, time)
}

before(test, async () => {
  await net.up()
  await succeed('volume create db --size 16MiB')
  await succeed('snapshot create db@a --lock-for 90d --keep 180d')
  await succeed('schedule add --volume db --every 1s --keep 1h --lock-for 1m')
  await api().call('token.create', { body: { name: 'ci', role: 'viewer', ttl_ms: 30 * dayMs } })
})
test.after(() => net.down())

test('a wrong clock on the leader is reported on every peer, and ends nothing', async () => {
  const leader = (await api().call('cluster.show')).leader!
  net.clock(leader).set(365)
  const warning = new RegExp(`^the clock of ${leader} is 36[45]d\\d+h ahead$`)
  for (const peer of net.names)
    await until('the warning', async () => warning.test(await clockWarnings(peer)))
  await awaitScheduler()
  await assertNothingExpired()
  const { created_at, locked_until } = (await api().call('snapshot.list', { query: {} })).at(-1)!
  assert.is(Date.parse(locked_until!) - Date.parse(created_at), 60_000)
  const { expires_at } = await api(leader).call('cluster.token', { body: { ttl_ms: 60_000 } })
  assert.ok(Date.parse(expires_at) < Date.now() + dayMs, expires_at)
})

test('a step of all clocks suspends expiry until the operator accepts it', async () => {
  for (const peer of net.names) net.clock(peer).set(365)
  await until('the suspension', async () => /^no lock.*ahead/.test(await clockWarnings()))
  await awaitScheduler()
  await assertNothingExpired()
  await until('certificates that are valid by both times', async () => {
    const { api_endpoints } = await askData<ClusterState>(net.peer('p2').dir, 'state.get')
    const all = api_endpoints.map(one => new X509Certificate(one.certificate!))
    const covers = (one: X509Certificate) =>
      +one.validFromDate < Date.now() && +one.validToDate > Date.now() + 380 * dayMs
    return all.length === 3 && all.every(covers)
  })
  await succeed('snapshot create db@b --lock-for 1d --keep 2d')
  assert.match(
    (await shoal('cluster time --accept')).stderr,
    /end \d+ locks, let 1 snapshots expire/,
  )
  await assertNothingExpired()
  await succeed('cluster time --accept --confirm net')
  await until('the expiry of db@a', async () => !(await snapshots()).includes('db@a'))
  await until('the end of the warnings', async () => (await clockWarnings()) === '')
  assert.is((await api().call('token.list'))[0]!.state, 'expired')
  assert.match((await shoal('snapshot delete db@b --confirm db@b')).stderr, 'db@b is locked until')
})

test.run()
