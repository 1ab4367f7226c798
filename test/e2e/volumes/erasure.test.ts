// Runs a 2+1 policy on three peers, and compares a volume with a local image after each step.
// erasure.long.test.ts covers wider codes and failures under load.
import { truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const MiB = 2 ** 20
const test = suite('erasure coding')
const demo = new DemoCluster()
const image = join(demo.dir, 'expected.img')
const api = () => apiOf(demo.peer('p1').server)
const show = () => api().call('volume.show', { params: { name: 'v' } })
let uri = ''

before(test, async () => {
  await demo.up('--no-volume', '--disk-size', '256MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await createPolicy(api(), 'ec', { ec: '2+1', pg_count: 4 })
  await createPolicy(api(), 'three', { copies: 3, pg_count: 4 })
  await createVolume(api(), 'v', 16 * MiB, 'ec')
  uri = (await exportAt(api(), 'v', { limitMs: hangGuardMs })).uri
  writeFileSync(image, '')
  truncateSync(image, 16 * MiB)
})
test.after(() => demo.down())

/** Applies qemu-io commands to the volume and to the image, and compares the two. */
async function change(...commands: string[]): Promise<void> {
  await qemuIo(image, ...commands)
  await qemuIo(uri, ...commands)
  await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', image, uri)
}

test('whole rows take one and a half times their size', async () => {
  await change('write -P 1 0 4M', 'write -P 2 4M 4M')
  await until('12 MiB on the disks', async () => (await show()).stored === 12 * MiB)
  assert.is((await show()).used, 8 * MiB)
})

test('partial rows are decoded and written without a peer', async () => {
  await change('write -P 3 512 512', 'write -P 4 4093k 70k', 'write -z -u 36k 8k')
  await demo.killAtOnce('p3')
  await change('write -P 5 4k 4k', 'write -P 6 15872 1024', 'write -P 7 12M 12k')
})

/** Splits the PGs of a policy while the volume is rewritten. */
async function split(policy: string, pgs: number): Promise<void> {
  const writes = Array.from(
    { length: 64 },
    (_, n) => `write -P ${pgs + n} ${(n * 228) % 12_000}k 36k`,
  )
  const args = ['policy', 'set', policy, '--groups', `${pgs}`]
  await Promise.all([demo.json('p1', ...args), change(...writes)])
  await change('write -P 9 1M 4k', 'write -P 10 7M 4k')
}

test('the PGs split while a peer is down', () => split('ec', 16))

test('the shards of a returning peer catch up, and their parity is correct', async () => {
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const args = ['volume', 'scrub', 'v', '--wait']
  const { disks } = await demo.json<NonNullable<Reply<'volume.scrubbed'>>>('p1', ...args)
  assert.is(disks.length, 3)
  for (const { result } of disks) {
    assert.ok(result!.blocks > 0)
    assert.equal([result!.bad, result!.lost], [0, 0])
  }
})

test('a move is reversed, with the writes that it has taken', async () => {
  const task = { params: { id: 'convert-v' } }
  await api().call('volume.set_policy', {
    params: { name: 'v' },
    body: { policy: 'three', dry_run: false },
  })
  // On a fast machine, the copy may end first. The next move is then an ordinary one, which
  // reduces the redundancy and asks for a confirmation.
  await api()
    .call('task.pause', task)
    .catch(() => undefined)
  await change('write -P 11 4k 6k', 'write -P 12 15M 4k', 'discard 5M 64k')
  await demo.json('p1', 'volume', 'set', 'v', '--policy', 'ec', '--confirm', 'v', '--wait')
  await change('write -P 13 8k 512')
  await until('the merge', async () =>
    (await api().call('task.list')).every(one => one.kind !== 'merge'),
  )
  assert.is((await show()).policy, 'ec')
})

test('the volume moves to a replicated policy while it is exported', async () => {
  await demo.json('p1', 'volume', 'set', 'v', '--policy', 'three', '--wait')
  assert.is((await show()).redundancy, '3 replicas')
  await change('write -P 8 8k 512')
})

test('replicated PGs split, and their disks stay in sync', async () => {
  await split('three', 8)
  await demo.waitHealthy()
  const layout = await api().call('volume.layout', { params: { name: 'v' } })
  assert.ok(layout.groups.some(group => group.index >= 4))
})

test.run()
