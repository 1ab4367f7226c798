// Runs three peers on dense, aged stores in sparse files. They must serve verified writes across a
// checkpoint and a restart without an eviction. SHOAL_FIXTURE_GIB sets the data on each disk. At the
// default size, the files take 23 GB.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const gib = Number(process.env.SHOAL_FIXTURE_GIB ?? 256)
const peers = ['p1', 'p2', 'p3']
const longMs = 20 * 60_000
const test = suite('large disks')
const demo = new DemoCluster()
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
let uri = ''
let load: Load | undefined
let evictionsBefore = 0

const diskOf = async (peer: string) =>
  (await api(peer).call('disk.list')).find(disk => disk.peer === peer)!

async function evictions(): Promise<string[]> {
  const events = await api().call('event.list')
  return events.filter(event => event.code === 'member_removed').map(event => event.message)
}

/** Returns the number of checkpoints since each peer started. */
function checkpoints(): Promise<number[]> {
  return Promise.all(peers.map(async peer => (await diskOf(peer)).stats?.checkpoints ?? 0))
}

function enlarge(path: string): void {
  const example = ['--profile', 'dist', '--locked', '-p', 'shoal-store', '--example', 'large_disk']
  const args = ['run', '--quiet', ...example, '--', path, `${gib}`, 'enlarge']
  execFileSync('cargo', args, { cwd: join(packageRoot, 'native'), stdio: 'inherit' })
}

async function waitForRedundancy(): Promise<void> {
  const isOpen = async (peer: string) => (await diskOf(peer)).stats?.used_bytes !== undefined
  const areOpen = async () => (await Promise.all(peers.map(isOpen))).every(Boolean) || undefined
  assert.ok(await poll(longMs, 500, areOpen), 'the stores open')
  await demo.waitFor(
    'full redundancy',
    ({ volumes, disks }) => disks.in === 3 && volumes.degraded + volumes.blocked === 0,
    longMs,
  )
}

before(test, async () => {
  await demo.up('--disk-size', '64MiB', '--no-volume')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await createPolicy(api(), 'three', { copies: 3, pg_count: 128 })
  await createVolume(api(), 'big', gib * 2 ** 30, 'three')
  const first = await exportAt(api(), 'big', { limitMs: hangGuardMs })
  await qemuIo(first.uri, 'write -P 0 0 4k')
  await api().call('export.delete', { params: { id: first.id }, query: { force: true } })
  const paths = await Promise.all(peers.map(async peer => (await diskOf(peer)).path))
  await demo.killAtOnce(...peers)
  paths.forEach(enlarge)
  for (const peer of peers) await demo.act('start', peer)
  await waitForRedundancy()
  uri = (await exportAt(api(), 'big', { limitMs: hangGuardMs })).uri
  evictionsBefore = (await evictions()).length
})
test.after(async () => {
  load?.kill()
  await demo.down()
})

test('the peers serve their fixtures', async () => {
  for (const peer of peers) assert.is((await diskOf(peer)).stats!.used_bytes, gib * 2 ** 30)
  await qemuIo(uri, `read -P 0 ${gib - 1}G 4M`, 'write -P 7 1M 1M')
})

test('verified writes continue across a checkpoint', async () => {
  const earlier = await checkpoints()
  const range = ['--offset=1G', `--size=${gib - 1}G`]
  load = Load.verified(uri, untilStopped, ['--bs=4k', '--iodepth=16', ...range])
  const haveEnded = async () => {
    load!.assertRunning()
    return (await checkpoints()).every((count, at) => count > earlier[at]!) || undefined
  }
  assert.ok(await poll(longMs, 1000, haveEnded), 'each store completes a checkpoint')
  await load.waitForProgress(api(), 'big')
  assert.equal((await evictions()).slice(evictionsBefore), [])
})

test('verified writes continue across a restart', async () => {
  await demo.act('stop', 'p3')
  await load!.waitForProgress(api(), 'big')
  await demo.act('start', 'p3')
  await waitForRedundancy()
  await load!.waitForProgress(api(), 'big')
  await load!.stop()
  await qemuIo(uri, 'read -P 7 1M 1M')
  assert.is((await diskOf('p3')).stats!.used_bytes, gib * 2 ** 30)
  assert.equal((await evictions()).slice(evictionsBefore), [])
})

test.run()
