// Uses encrypted, thick, compressed and erasure-coded volumes over iSCSI, and changes volumes while
// hosts are logged in.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { Initiator, statuses } from '../../helpers/clients/iscsi-initiator.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { until } from '../../helpers/until.ts'
import { runSuites } from './conformance.ts'

const test = suite('iSCSI and the features of volumes')
const cluster = new IscsiCluster()
const { demo } = cluster
const { good } = statuses
const run = <T>(command: string) => demo.json<T>('p1', ...command.split(' '))
const refusal = async (command: string) => (await demo.shoal('p1', ...command.split(' '))).stderr

async function exported(name: string, options: string) {
  await run(`volume create ${name} ${options}`)
  await run(`export create ${name} --iscsi --host test`)
  return cluster.paths(name)
}

/** Runs `change` while a session writes and reads, and requires that it sees no error. */
async function underLoad(session: Initiator, change: () => Promise<unknown>): Promise<void> {
  let isChanging = true
  const use = async () => {
    for (let count = 0; isChanging; count++) {
      assert.is(await session.write(count % 61, count % 251), good)
      assert.is(await session.read(count % 61), count % 251)
    }
  }
  const stop = () => {
    isChanging = false
  }
  await Promise.all([use(), change().finally(stop)])
}

before(test, async () => {
  await cluster.start()
  await run(`key create --recovery-file ${join(demo.dir, 'recovery')}`)
  await run('policy create coded --ec 2+1 --min-in-sync 2 --groups 4')
})
test.after(() => cluster.down())

test('the heads of new targets run on different gateways', async () => {
  for (const name of ['second', 'third']) await cluster.export(name, 512)
  const paths = await Promise.all(['vm', 'second', 'third'].map(name => cluster.paths(name)))
  assert.equal(paths.map(one => one.head.peer).sort(), ['p1', 'p2', 'p3'])
})

const kinds = {
  encrypted: '--policy small --encrypt',
  thick: '--policy small --thick',
  coded: '--policy coded',
  compressed: '--policy small --compress',
  mixed: '--policy coded --encrypt',
}
for (const [name, options] of Object.entries(kinds)) {
  test(`partial blocks, unmapping and comparisons are right with ${options}`, async () => {
    const { other, head } = await exported(name, `--size 16MiB ${options}`)
    const changes = ['write -P 7 0 6M', 'write -P 8 3584 1k', 'write -z -u 1049088 2M']
    await qemuIo(other.uri, ...changes, 'discard 4M 1M', 'write -z 5243392 8k')
    const ranges = ['7 0 3584', '8 3584 1k', '7 4608 1044480', '0 1049088 2M', '7 3146240 1048064']
    const more = ['0 4M 1M', '7 5M 512', '0 5243392 8k', '7 5251584 512', '0 6M 10M']
    await qemuIo(head.uri, ...[...ranges, ...more].map(range => `read -P ${range}`))
    await runSuites(cluster, name, ['MultipathIO.CompareAndWriteAsync', 'Unmap.Simple'])
  })
}

test('the map shows which blocks were written and unmapped', async () => {
  const { other, head } = await exported('mapped', '--size 16MiB --policy small')
  await qemuIo(other.uri, 'write -P 7 1M 2M', 'discard 2M 4k')
  const map = await tool('qemu-img', 'map', '-f', 'raw', '--output=json', head.uri)
  const runs = JSON.parse(map) as { start: number; length: number; data: boolean }[]
  assert.equal(
    runs.filter(one => one.data).map(one => `${one.start / 1024}+${one.length / 1024}`),
    ['1024+1024', '2052+1020'],
  )
})

test('a discard of a large range, beyond 2 TiB, completes', async () => {
  const { other, head } = await exported('huge', '--size 3TiB --policy small')
  await qemuIo(other.uri, 'write -P 7 2560G 1M', 'write -P 7 2561G 4k', 'discard 2560G 1G')
  await qemuIo(head.uri, 'read -P 0 2560G 1M', 'read -P 7 2561G 4k', 'read -P 0 513G 4k')
})

test('a session sees no error while its volume is changed', async () => {
  const { other } = await exported('busy', '--size 16MiB --policy small')
  const session = await cluster.login(other.uri, initiators.a)
  assert.is(await session.write(200, 9), good)
  for (const command of [
    'snapshot create busy@one',
    'volume resize busy 32MiB',
    'snapshot delete busy@one --confirm busy@one',
    'volume set busy --encrypt --wait',
    'volume set busy --policy coded --confirm busy --wait',
    'volume set busy --iops-max 100',
    'volume reservation clear busy --confirm busy',
    'volume rename busy renamed',
  ])
    await underLoad(session, () => run(command))
  assert.is(await session.read(200), 9)
  session.socket.destroy()
})

test('a volume is neither deleted nor rolled back under a session', async () => {
  const { other } = await cluster.paths()
  const session = await cluster.login(other.uri, initiators.a)
  assert.is(await session.write(0, 1), good)
  await run('snapshot create vm@one')
  assert.is(await session.write(0, 2), good)
  const rollback = 'snapshot rollback vm@one --confirm vm'
  assert.match(await refusal(rollback), /over iSCSI.*--disable/s)
  assert.match(await refusal('volume delete vm --confirm vm'), /over iSCSI/)
  assert.match(await refusal('export set vm --disable'), /in use by test/)
  assert.is(await session.reserveOut('register', 0, 1), good)
  await run('export set vm --disable --force')
  assert.is(await session.receive(), null)
  assert.match(await refusal('volume delete vm --confirm vm'), /iSCSI/)
  await run(rollback)
  await run('volume reservation clear vm --confirm vm')
  const { registrations } = await run<Reply<'reservation.show'>>('volume reservation show vm')
  assert.equal(registrations, [])
  assert.match(await refusal('export set vm --enable'), /may have changed/)
  await run('export set vm --enable --reuse-name')
  const next = await cluster.login(other.uri, initiators.a)
  assert.is(await next.read(0), 1)
  next.socket.destroy()
})

test('a host that reconnects does not reach another volume that has taken the name', async () => {
  const { other } = await cluster.paths('second')
  await run('export delete second')
  await run('volume rename second old')
  await exported('second', '--size 16MiB --policy small')
  await until('the refusal', async () =>
    /status 203/.test(await Initiator.login(other.uri, initiators.a).then(String, String)),
  )
})

test('a full pool fails writes as out of space, and serves reads and discards', async () => {
  const { other } = await exported('full', '--size 1GiB --policy small')
  const fill = Array.from({ length: 64 }, (_, at) => `write -P 7 ${at * 16}M 16M`)
  assert.match(await qemuIo(other.uri, ...fill).then(String, String), /No space left/)
  await qemuIo(other.uri, 'read -P 7 0 16M', 'discard 0 1G')
  await until('space', () => qemuIo(other.uri, 'write -P 8 0 1M').then(() => true))
})

test.run()
