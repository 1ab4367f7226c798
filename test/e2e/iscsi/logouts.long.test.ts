// Tests that a host which has lost its connection without a logout needs the operator's word before it
// reaches the volume again (docs/internals/clients.md, rule C4).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { openClient, qemuIo } from '../../helpers/clients/qemu-io.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { until } from '../../helpers/until.ts'

const test = suite('iSCSI logouts')
const cluster = new IscsiCluster()
before(test, () => cluster.start())
test.after(() => cluster.down())

const shoal = (line: string) => cluster.demo.shoal('p1', ...line.split(' '))
const succeed = (line: string) => cluster.demo.json('p1', ...line.split(' '))

/** Writes to a volume, and ends the connection without a logout. No gateway shows a session afterwards. */
async function vanish(name: string): Promise<void> {
  const client = await openClient((await cluster.paths(name)).head.uri)
  assert.ok(await client.write(0, 1))
  client.close()
  await until('the end of the session', async () => {
    const { paths } = await cluster.api().call('iscsi.show', { params: { name } })
    return paths.every(one => one.sessions.length === 0)
  })
}

async function rollBack(name: string, snapshot: string): Promise<void> {
  await succeed(`snapshot create ${name}@${snapshot}`)
  await succeed(`snapshot rollback ${name}@${snapshot} --no-undo --confirm ${name}`)
}

test('after a logout, an export is enabled and created again without a flag', async () => {
  await qemuIo((await cluster.paths()).head.uri, 'write 0 4k')
  await succeed('export set vm --disable')
  await rollBack('vm', 'first')
  await succeed('export set vm --enable')
  await succeed('export delete vm')
  await succeed('export create vm --iscsi --host test')
})

test('without one, enabling it after a rollback needs --reuse-name', async () => {
  await vanish('vm')
  await succeed('export set vm --disable')
  await rollBack('vm', 'second')
  assert.match((await shoal('export set vm --enable')).stderr, '--enable --reuse-name')
  await succeed('export set vm --enable --reuse-name')
})

test('so does admitting the host again, until it has restarted', async () => {
  await succeed('export set vm --remove-host test')
  assert.match((await shoal('export set vm --host test')).stderr, 'test has not logged out of vm')
  await succeed('host set test --restarted')
  await succeed('export set vm --host test')
})

test('a deletion without --force keeps the name from this volume and from others', async () => {
  await vanish('vm')
  const { target } = await cluster.api().call('iscsi.show', { params: { name: 'vm' } })
  await succeed('export delete vm')
  assert.match((await shoal('export create vm --iscsi --host test')).stderr, 'may be waiting')
  await succeed('volume create other --size 8MiB')
  const create = `export create other --iscsi --host test --target ${target}`
  assert.match((await shoal(create)).stderr, 'is reserved for another volume')
  assert.match((await shoal('export reserved list')).stdout, target)
  const kept = await shoal('export reserved release --older-than 1d')
  assert.is(kept.stdout.trim(), 'released no name')
  await succeed(`export reserved release ${target} --confirm ${target}`)
  await succeed(create)
})

test('a login is not missed if its gateway crashes at once', async () => {
  await cluster.export('sudden', 512)
  const { paths } = await cluster.api().call('iscsi.show', { params: { name: 'sudden' } })
  const { uri } = paths.find(one => one.peer === 'p3')!
  const { pid, data_pid } = cluster.demo.peer('p3')
  const session = await cluster.login(uri, initiators.a)
  for (const one of [pid, data_pid]) process.kill(one!, 'SIGKILL')
  session.socket.destroy()
  await until('the restart', () => cluster.demo.act('start', 'p3').then(() => true))
  await succeed('export set sudden --remove-host test')
  assert.match((await shoal('export set sudden --host test')).stderr, 'test has not logged out')
})

test.run()
