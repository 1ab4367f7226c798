// Gives the name of an exported volume to another one while QEMU still wants to write to the first, and
// checks that no write arrives there (docs/internals/clients.md).
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { type OpenClient, openClient, qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { TlsCluster } from '../../helpers/cluster/tls-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const size = 8 << 20
/** QEMU fails a write after it has tried to reconnect for this long. */
const shortDelaySeconds = 2

const test = suite('reused names')
const cluster = new TlsCluster()
const { demo } = cluster
const clients: OpenClient[] = []

before(test, () => cluster.start(1))
test.after.each(() => {
  for (const client of clients.splice(0)) client.close()
})
test.after(() => demo.down())

const withName = (uri: string, name: string) => uri.replace(/\/[^/?]*\?/, `/${name}?`)
const withKey = (uri: string) => `${uri}?tls-certificates=${join(demo.dir, 'a')}`
const refusal = (uri: string) => tool('nbdcopy', uri, 'null:').then(() => 'opened', String)

function serve(volume: string, settings: object = {}) {
  return cluster.api().call('export.create', { body: { volume, kind: 'nbd', ...settings } })
}

async function connect(uris: string[], delaySeconds = shortDelaySeconds): Promise<void> {
  for (const uri of uris) clients.push(await openClient(uri, delaySeconds))
  assert.not((await writeAll()).includes(false))
}

function writeAll(): Promise<boolean[]> {
  return Promise.all(clients.map(client => client.write(0, 0x5a)))
}

async function deleteByForce(name: string): Promise<void> {
  await cluster.api().call('export.delete_of_volume', { params: { name }, query: { force: true } })
  await until('the head to close', async () =>
    (await cluster.api().call('device.list')).every(one => one.volume !== name),
  )
}

async function replaceVolume(name: string): Promise<void> {
  await cluster.api().call('volume.delete', { params: { name } })
  await createVolume(cluster.api(), name, 2 * size)
}

async function expectUntouched(uri: string): Promise<void> {
  const results = await writeAll()
  await qemuIo(uri, 'read -P 0 0 4k')
  assert.not(results.includes(true))
}

test('no client follows a name to the next volume over TLS', async () => {
  await demo.json('p1', 'volume', 'set', 'img', '--shared')
  const [old] = await cluster.api().call('export.list')
  await connect([withKey(old!.uri), cluster.uri('a')])
  await deleteByForce('img')
  await cluster.api().call('volume.delete', { params: { name: 'img' } })
  await cluster.export('img', 'a')
  const [next] = await cluster.api().call('export.list')
  await expectUntouched(withKey(next!.uri))
  assert.match(await refusal(cluster.uri('a')), /policy/)
  await cluster.api().call('export.delete', { params: { id: next!.id }, query: { force: true } })
})

test('nor on a unix socket, whether it uses the address, the plain name or none', async () => {
  await createVolume(cluster.api(), 'db', size)
  await demo.json('p1', 'volume', 'set', 'db', '--shared')
  const own = (await serve('db')).uri
  await connect([own, withName(own, 'db'), withName(own, '')])
  await deleteByForce('db')
  await replaceVolume('db')
  const next = await serve('db')
  await expectUntouched(next.uri)
  assert.ok(next.name_reserved)
  assert.match(await refusal(withName(own, '')), /policy/)

  const reused = await demo.shoal('p1', 'export', 'create', 'db', '--reuse-name')
  assert.equal([reused.stdout.trim(), reused.stderr], [next.uri, ''])
  await until('the plain name', async () => (await refusal(withName(own, 'db'))) === 'opened')
  assert.match(await refusal(own), /no export named/)
})

test('nor after a rename, and the transfers of the next volume still work', async () => {
  await createVolume(cluster.api(), 'web', size)
  const { uri } = await serve('web')
  const rename = { params: { name: 'web' }, body: { name: 'web-old', force: true } }
  await cluster.api().call('volume.rename', rename)
  const image = join(demo.dir, 'image')
  await tool('truncate', '--size', `${size}`, image)
  await qemuIo(image, 'write -P 7 4k 4k')
  await demo.json('p1', 'volume', 'import', 'web', image, '--format', 'raw')
  const next = await serve('web')
  await qemuIo(next.uri, 'read -P 7 4k 4k')
  assert.match(await refusal(withName(next.uri, 'web')), /policy/)
  assert.match(await refusal(withName(uri, 'web')), /no export named/)
  assert.match(await refusal(uri), /no export named/)
})

test('the address of a snapshot does not lead to the next one of that name', async () => {
  const body = { snapshots: ['db@daily'], keep_ms: null, lock_ms: null, freeze: false }
  await cluster.api().call('snapshot.create', { body })
  const { uri } = await serve('db@daily')
  await deleteByForce('db@daily')
  assert.is((await serve('db@daily')).uri, uri)
  assert.is(await refusal(withName(uri, 'db@daily')), 'opened')
  await deleteByForce('db@daily')
  const deletion = { snapshots: body.snapshots, force: false, dry_run: false }
  await cluster.api().call('snapshot.delete', { body: deletion })
  await cluster.api().call('snapshot.create', { body })
  assert.is(await refusal((await serve('db@daily')).uri), 'opened')
  assert.match(await refusal(uri), /no export named/)
  assert.match(await refusal(withName(uri, 'db@daily')), /policy/)
  await cluster.api().call('snapshot.digest', { params: { name: 'db@daily' } })
})

test('a volume keeps both of its names, but only for new clients', async () => {
  await createVolume(cluster.api(), 'same', size)
  await demo.json('p1', 'volume', 'set', 'same', '--shared')
  const { uri } = await serve('same')
  await connect([uri, withName(uri, 'same')])
  await deleteByForce('same')
  assert.not((await serve('same')).name_reserved)
  assert.equal(await writeAll(), [false, false])
  for (const address of [uri, withName(uri, 'same')]) await qemuIo(address, 'write 0 4k')
})

test('a process that has closed its disk may open the next export', async () => {
  await createVolume(cluster.api(), 'plugged', size)
  const { id, uri } = await serve('plugged')
  await connect([uri], 0)
  await clients[0]!.run('close')
  const deletion = { params: { id }, query: {} }
  await until('the deletion', () =>
    cluster
      .api()
      .call('export.delete', deletion)
      .then(() => true),
  )
  await clients[0]!.run(`open -o driver=raw ${(await serve('plugged')).uri}`)
  assert.equal(await writeAll(), [true])
})

test('an address with TLS is used again only if its hosts have left', async () => {
  const access = { hosts: ['a'], read_only_hosts: [], takeover: false }
  const body = { volume: 'remote', listen: cluster.address, ...access }
  const create = (more = {}) => cluster.api().call('nbd.create', { body: { ...body, ...more } })
  await createVolume(cluster.api(), 'remote', size)
  const { id } = await create()
  assert.is((await create()).id, id)
  await cluster.api().call('export.delete', { params: { id }, query: {} })
  await connect([withKey((await create()).uri)])
  // Like a takeover, this ends the export without the control process of its peer.
  const fence = { peer: 'p1', if_attached: false, timeout_ms: hangGuardMs }
  await cluster.api().call('volume.fence', { params: { name: 'remote' }, body: fence })
  assert.match(await create().then(() => 'created', String), 'may be waiting at')
  assert.equal(await writeAll(), [false])
  clients.pop()!.close()
  await qemuIo(withKey((await create({ reuse_name: true })).uri), 'write 0 4k')
})

test.run()
