// A restricted client in a real cluster (docs/operating/projects.md). It first works as intended.
// The test then takes its key, and tries every kind of connection and command as a hostile client would.
import { readdirSync, readFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readDemo } from '../../../src/clients/demo/demo-file.ts'
import { killPeer, startPeer, stopPeer } from '../../../src/clients/demo/peer-process.ts'
import { type DemoPeer, dockerSocketOf } from '../../../src/clients/demo/plan.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { Forwarder } from '../../../src/services/remote-api/forwarder.ts'
import { before } from '../../helpers/before.ts'
import { ForwardingSocket } from '../../helpers/clients/forwarding-socket.ts'
import { openClient, qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { askData, propose } from '../../helpers/cluster/data-socket.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { recentQemu, vhostImage } from '../../helpers/platforms/recent-qemu.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('restricted clients')
const demo = new DemoCluster()
const limit = { limitMs: hangGuardMs }
const size = 16 * 2 ** 20
let client: DemoPeer

const member = (name = 'p1') => readDemo(demo.dir)!.peers.find(one => one.name === name)!
const socketOf = (peer: DemoPeer) => peerPaths(peer.dir).apiSocket
const api = (peer = member()) => apiOf(socketOf(peer))
const onClient = (args: string[], input = '') =>
  runShoal(args, { input, env: { SHOAL_SERVER: `unix:${socketOf(client)}` } })
const onMember = (line: string) => demo.json('p1', ...line.split(' '))

async function stateOf(peer: DemoPeer): Promise<ClusterState> {
  await api(peer).call('volume.list', { query: { current: true } })
  return askData(peer.dir, 'state.get')
}

async function volumeOf(name: string) {
  return (await stateOf(member())).volumes.find(one => one.name === name)!
}

before(test, async () => {
  await demo.up('--no-volume', '--disk-size', '256MiB')
  await onMember(`key create --recovery-file ${join(demo.dir, 'recovery')}`)
  await onMember('volume create web-db --size 16MiB --encrypt')
  await onMember('volume create planted-volume --size 16MiB --encrypt')
  for (const name of ['web', 'planted']) await onMember(`project create ${name}`)
  await onMember('token create planted-token --role admin')
  for (const name of ['web-vm', 'image']) await createVolume(api(), name, size)
  await api().call('volume.label', {
    params: { name: 'web-db' },
    body: { labels: { owner: 'planted-label', 'docker.name': 'db' } },
  })
  await until('three voters', async () => (await api().call('cluster.show')).may_fail === 1)
  client = await demo.startNonMember('c1', 'c1', true)
})
test.after(() => demo.down())

test('the token makes a peer a restricted client, which sees only its volumes', async () => {
  const created = await demo.shoal('p1', 'cluster', 'token', '--restricted', '--project', 'web')
  const joined = await onClient(['cluster', 'join'], created.stdout)
  assert.is(joined.code, 0, joined.stderr)
  assert.match(joined.stderr, 'it is a restricted client; grants: project web-*')
  assert.match(
    (await demo.shoal('p1', 'peer', 'show', 'c1')).stdout,
    /role +restricted\ngrants +project web\n/,
  )
  const listed = await api(client).call('volume.list')
  assert.equal(
    listed.map(one => `${one.name} ${one.state}`),
    ['web-db unknown', 'web-vm unknown'],
  )
  assert.match((await onClient(['export', 'create', 'image'])).stderr, 'image does not exist')
  const creation = await onClient(['volume', 'create', 'web-new', '--size', '16MiB'])
  assert.match(creation.stderr, 'not possible on a restricted client')
  assert.match((await demo.shoal('p1', 'project', 'delete', 'web')).stderr, 'a grant to c1')
})

test('it shows a change of its grants at once, also for a project without volumes', async () => {
  const params = { name: 'c1' }
  await onMember('project create empty')
  for (const access of ['read_write', 'none'] as const) {
    const body = { projects: ['empty'], volumes: [], access }
    const { grants } = await api().call('peer.set_access', { params, body })
    assert.is((await api(client).call('peer.show', { params })).grants!.length, grants!.length)
  }
  await onMember('project delete empty')
})

test('it uses an encrypted volume, and continues when the peer of the head is killed', async () => {
  const isBlank = async () =>
    (await api(client).call('volume.blank', { params: { name: 'web-db' } })).blank
  const { uri } = await exportAt(api(client), 'web-db', limit)
  assert.ok(await isBlank())
  await qemuIo(uri, 'write -P 1 0 2M', 'read -P 1 0 2M')
  assert.not(await isBlank())
  await onMember('snapshot create web-db@planted-snapshot')
  const writer = await openClient(uri)
  const { head } = await api().call('volume.show', { params: { name: 'web-db' } })
  await demo.killAtOnce(head!)
  assert.ok(await writer.write(0, 2))
  writer.close()
  await demo.act('start', head!)
  await killPeer(client)
  await startPeer(client, hangGuardMs)
  await until('the export after a restart', () =>
    qemuIo(uri, 'read -P 2 0 4k', 'read -P 1 4k 1M').then(() => true),
  )
  await demo.waitHealthy()
  const { health, reasons } = await api(client).call('status.show')
  assert.equal([health, reasons.map(one => one.code)], ['ok', ['restricted_client']])
})

test('it misses a rotation, and uses a volume whose key is replaced', async () => {
  await onMember('volume create web-rekeyed --size 16MiB --encrypt')
  const { uri } = await exportAt(api(client), 'web-rekeyed', limit)
  await qemuIo(uri, 'write -P 6 0 1M')
  const rekey = ['volume', 'set', 'web-rekeyed', '--rekey', '--wait']
  assert.ok((await demo.json<{ changed: boolean }>('p1', ...rekey)).changed)
  await stopPeer(client)
  assert.equal((await api().call('authority.begin')).rotation!.missing_on, [])
  await api().call('authority.finish')
  await startPeer(client, hangGuardMs)
  await until('the export', () => qemuIo(uri, 'read -P 6 0 1M').then(() => true))
  assert.match((await onClient(['export', 'show', 'web-rekeyed'])).stdout, 'c1')
  await api(client).call('export.delete_of_volume', { params: { name: 'web-rekeyed' }, query: {} })
  await exportAt(api(), 'web-rekeyed', limit)
  const taken = await onClient(['export', 'create', 'web-rekeyed'])
  assert.match(taken.stderr, 'on p1: shoal export delete web-rekeyed')
  const snapshot = await onClient(['export', 'create', 'web-db@s'])
  assert.match(snapshot.stderr, 'grant the clone')
  await api().call('export.delete_of_volume', { params: { name: 'web-rekeyed' }, query: {} })
  await onMember('volume delete web-rekeyed --purge --confirm web-rekeyed')
  await until('the purge', async () => (await stateOf(member())).volumes.length === 4)
})

test('the Docker plugin and the libvirt hook work on it', async () => {
  const curl = ['-sS', '--unix-socket', dockerSocketOf(client), '--data', '{"Name":"db"}']
  assert.match(await tool('curl', ...curl, 'http://plugin/VolumeDriver.Get'), 'web-db')
  assert.is(await tool('curl', ...curl, 'http://plugin/VolumeDriver.Create'), '{}')
  const socket = join(peerPaths(client.dir).nbdSocketDir, 'web-vm.sock')
  const disk = `<disk><source protocol="nbd" name="web-vm"><host socket="${socket}"/><reconnect delay="600"/></source></disk>`
  const hook = async (operation: string) => {
    const xml = `<domain><uuid>u1</uuid><devices>${disk}</devices></domain>`
    const { code, stderr } = await onClient(
      ['libvirt-hook', '--', 'vm', operation, 'begin', '-'],
      xml,
    )
    assert.is(code, 0, stderr)
  }
  await hook('prepare')
  await qemuIo(`nbd+unix:///web-vm?socket=${socket}`, 'write -P 3 0 4k')
  await hook('release')
  const { attachments, labels } = await volumeOf('web-vm')
  assert.equal([attachments, labels], [[], { 'libvirt.domain': 'u1' }])
})

test('the libvirt hook serves a vhost-user disk on it', async () => {
  const { id } = await volumeOf('web-vm')
  const socket = join(peerPaths(client.dir).vhostSocketDir, `web-vm~${id}.sock`)
  const disk = `<disk type="vhostuser"><source type="unix" path="${socket}"><reconnect timeout="1"/></source></disk>`
  const xml = `<domain><uuid>u1</uuid><devices>${disk}</devices></domain>`
  const hook = async (operation: string) => {
    const { code, stderr } = await onClient(
      ['libvirt-hook', '--', 'vm', operation, 'begin', '-'],
      xml,
    )
    assert.is(code, 0, stderr)
  }
  await hook('prepare')
  const commands = ['write -P 4 12M 2M', 'read -P 4 12M 2M'].flatMap(one => ['-c', one])
  await tool(...recentQemu('qemu-io'), ...vhostImage(socket), ...commands)
  await hook('release')
  assert.equal((await volumeOf('web-vm')).attachments, [])
})

test('neither its directory nor its view has a secret or a foreign name', async () => {
  await onMember('alert target add planted-target --webhook http://127.0.0.1:9/planted-secret')
  const state = await stateOf(member())
  const files = (dir: string) =>
    readdirSync(dir, { recursive: true, withFileTypes: true })
      .filter(one => one.isFile())
      .map(one => join(one.parentPath, one.name))
  const keyFiles = [...files(join(member().dir, 'keys')), peerPaths(member().dir).authority]
  const secrets = keyFiles.map(path => readFileSync(path, 'utf8').trim().split(' ').at(-1)!)
  const wrapped = state.volumes.flatMap(({ encryption }) =>
    encryption.kind === 'encrypted' ? [encryption.key.sealed] : [],
  )
  const hashes = [...state.tokens, ...state.api_tokens].map(one => one.hash)
  const planted = [
    ...['planted', state.disks[0]!.path, ...secrets, ...wrapped, ...hashes].map(text =>
      Buffer.from(text),
    ),
    ...secrets.map(text => Buffer.from(text, 'base64url').subarray(0, 32)),
    ...[...wrapped, ...hashes].map(text => Buffer.from(text, 'hex')),
  ]
  assert.is(wrapped.length, 2)
  const known = new Map(
    files(client.dir).map(path => [relative(client.dir, path), readFileSync(path)]),
  )
  known.set('the view', Buffer.from(JSON.stringify(await stateOf(client))))
  await onMember('alert target remove planted-target')
  for (const [where, content] of known)
    for (const one of planted)
      assert.not(content.includes(one), `${where} has ${one.toString('hex')}`)
  const hasOwn = (where: string) => known.get(where)!.includes('web-db')
  assert.ok(
    hasOwn('the view') &&
      [...known.keys()].some(where => where.startsWith('meta') && hasOwn(where)),
  )
})

test('the leader rejects every sample of every command', async () => {
  const samples: { peer?: unknown }[] = JSON.parse(
    readFileSync(new URL('../../golden/meta-commands.json', import.meta.url), 'utf8'),
  )
  const { id: volume } = await volumeOf('planted-volume')
  const { id: peer } = await api().call('peer.show', { params: { name: 'c1' } })
  const refusedLocally: string[] = []
  for (const sample of samples) {
    const command = {
      ...sample,
      ...('volume' in sample && { volume }),
      ...(typeof sample.peer === 'number' && { peer }),
    }
    // The client's own data process refuses the commands that only the leader may propose.
    const outcome = await propose(client.dir, command).catch(thrown => {
      refusedLocally.push(thrown.message)
      return 'invalid'
    })
    assert.ok(['invalid', 'not_found'].includes(outcome), `${JSON.stringify(command)}: ${outcome}`)
  }
  assert.ok(refusedLocally.length < samples.length / 4, refusedLocally.join('\n'))
})

test('no member takes an API request that it has signed, or passes one on to it', async () => {
  const state = await stateOf(member())
  const claimed = { ...state, peers: state.peers.map(({ grants: _, ...peer }) => peer) }
  const statusFor = async (sender: DemoPeer) => {
    const id = () => state.peers.find(one => one.name === sender.name)!.id
    const cluster = { state: async () => claimed } as ClusterPort
    const forwarder = new Forwarder(cluster, { id, identityPath: peerPaths(sender.dir).identity })
    const caller = {
      token: null,
      tokenHash: null,
      ancestor: null,
      user: 'root',
      role: 'admin',
      prefix: null,
      via: null,
    } as const
    const signal = AbortSignal.timeout(hangGuardMs)
    const response = await forwarder.send('p1', {
      method: 'GET',
      url: '/v1/volumes',
      body: undefined,
      caller,
      signal,
    })
    return response!.resume().statusCode
  }
  assert.equal([await statusFor(member('p2')), await statusFor(client)], [200, 401])
  assert.match(
    (await demo.shoal('p1', 'device', 'list', '--peer', 'c1')).stderr,
    'restricted client',
  )
  const release = await demo.shoal('p1', 'volume', 'release', 'web-db', '--peer', 'c1')
  assert.match(release.stderr, 'restricted client', 'a volume in use was taken without --force')
})

async function helloOf(peer: DemoPeer) {
  const { cluster_id: clusterId, incarnation, peers } = await stateOf(member())
  const peerId = peers.find(one => one.name === peer.name)!.id
  return { keyFile: peerPaths(peer.dir).identity, clusterId, incarnation, peerId }
}

test('its key opens only the connections for its view, for pings and for its own volume', async () => {
  const trusted = await demo.startNonMember('c2')
  const { token } = await api().call('cluster.token', { body: { ttl_ms: hangGuardMs } })
  await api(trusted).call('cluster.join', { body: { token, client: true } })
  await exportAt(api(), 'planted-volume', limit)
  await Promise.all([stopPeer(trusted), stopPeer(client)])
  const { disks, peers } = await stateOf(member())
  const [own, foreign] = [await volumeOf('web-db'), await volumeOf('planted-volume')]
  const head = peers.find(one => one.id === own.head.owner!.peer)!
  const attempts: [name: string, purpose: number, object: number, at?: string][] = [
    ['replication', 1, disks.find(one => one.peer === 1)!.id],
    ['consensus', 2, 0],
    ['state', 3, 0],
    ['API', 4, 0],
    ['pings', 6, 0],
    ['identify', 7, 0],
    ['own volume', 8, own.id, head.name],
    ['foreign volume', 8, foreign.id],
    ['relay', 9, 2],
  ]
  const admitted = async (peer: DemoPeer) => {
    const [hello, names] = [await helloOf(peer), [] as string[]]
    for (const [name, purpose, volumeId, at] of attempts) {
      const socket = await ForwardingSocket.open(member(at).data_port, {
        ...hello,
        purpose,
        volumeId,
      })
      if (socket) names.push(name)
      socket?.close()
    }
    return names
  }
  await until(
    'a trusted key to open all',
    async () => (await admitted(trusted)).length === attempts.length,
  )
  assert.equal(await admitted(client), ['state', 'pings', 'own volume'])
  await onMember('peer remove c2 --force --confirm c2')
  await startPeer(client, hangGuardMs)
})

test('a withdrawn grant fences its writer, and a new one takes effect at once', async () => {
  const { uri } = await exportAt(api(client), 'web-db', limit)
  const writer = await openClient(uri)
  assert.ok(await writer.write(0, 4))
  const partial = await demo.shoal('p1', 'peer', 'set', 'c1', '--revoke', '--volume', 'web-db')
  assert.match(partial.stderr, 'c1 has web-db through the project web')
  await onMember('peer set c1 --revoke --project web')
  assert.not(await writer.write(0, 5))
  writer.close()
  await qemuIo((await exportAt(api(), 'web-db', limit)).uri, 'read -P 4 0 4k')
  assert.equal((await stateOf(client)).volumes, [])
  await until('the export to end', async () => (await api(client).call('device.list')).length === 0)
  await onMember('peer set c1 --grant --volume image --read-only')
  await qemuIo((await exportAt(api(client), 'image', limit)).uri, 'read -P 0 0 4k')
})

test('the head refuses a write under a read-only grant, whatever the client sends', async () => {
  await killPeer(client)
  const { id: volumeId, head, forwarders } = await volumeOf('image')
  const { name } = (await stateOf(member())).peers.find(one => one.id === head.owner!.peer)!
  const socket = (await ForwardingSocket.open(member(name).data_port, {
    ...(await helloOf(client)),
    volumeId,
  }))!
  const [joinMessage, zero] = [Buffer.alloc(33), Buffer.alloc(17)]
  joinMessage.writeUInt8(1)
  joinMessage.writeUInt32LE(head.epoch, 1)
  joinMessage.writeUInt32LE(forwarders[0]!.generation, 5)
  joinMessage.writeUInt32LE(forwarders[0]!.epoch, 13)
  joinMessage.writeUInt32LE(1_000_000, 21)
  socket.send(joinMessage)
  assert.equal([...(await socket.reply())!], [1])
  zero.writeUInt8(5)
  zero.writeUInt32LE(4096, 9)
  socket.send(zero, 0, 1_000_000)
  const [answer, urgent, error, readOnly] = [2, 0, 3, 7]
  assert.equal([...(await socket.reply())!], [answer, urgent, error, readOnly])
  const cancelOfGateway = Buffer.of(9)
  socket.send(cancelOfGateway)
  assert.is(await socket.reply(), null)
})

test('a removed client learns of it, and can leave', async () => {
  await startPeer(client, hangGuardMs)
  await onMember('peer remove c1 --force --confirm c1')
  await until('the client to leave', () =>
    api(client)
      .call('cluster.leave')
      .then(() => true),
  )
  await demo.waitHealthy()
})

test.run()
