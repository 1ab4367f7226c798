// Changes the portals, hosts and gateways of iSCSI exports, and kills and fences gateways while
// reservations are held. iscsi.test.ts has the short form.
import { createServer } from 'node:net'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { identifyProcess } from '../../../src/common/os/process-identity.ts'
import { before } from '../../helpers/before.ts'
import { Initiator, statuses, writeCommand } from '../../helpers/clients/iscsi-initiator.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { until } from '../../helpers/until.ts'

const test = suite('iSCSI operations')
const cluster = new IscsiCluster()
const { demo } = cluster
const { good, reservationConflict } = statuses

before(test, () => cluster.start())
test.after(() => cluster.down())

test('a port in use is refused with its reason, and the old portal stays', async () => {
  const server = createServer()
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const { port } = server.address() as { port: number }
  const before = (await cluster.api().call('portal.list')).find(one => one.peer === 'p2')!
  const ran = await demo.shoal('p1', 'peer', 'set', 'p2', '--iscsi-portal', `127.0.0.1:${port}`)
  server.close()
  assert.match(ran.stderr, /p2 cannot listen.*Address already in use/s)
  await until('the old portal', async () =>
    (await cluster.api().call('portal.list')).some(
      one => one.address === before.address && one.state === 'listening',
    ),
  )
})

test('a host sees growth, keeps the volume in use, and loses it with its access', async () => {
  await cluster.export('grown', 512)
  const { other } = await cluster.paths('grown')
  const session = await cluster.login(other.uri, initiators.a)
  await demo.json('p1', 'volume', 'resize', 'grown', '128MiB')
  await until(
    'the new size',
    async () => (await session.run([0x25])).data.readUInt32BE() === 2 ** 18 - 1,
  )
  assert.match((await demo.shoal('p1', 'export', 'delete', 'grown')).stderr, /in use by test/)
  assert.match((await demo.shoal('p1', 'export', 'create', 'grown')).stderr, /over iSCSI/)
  await demo.json(
    'p1',
    'export',
    'set',
    'grown',
    '--remove-host',
    'test',
    '--read-only-host',
    'qemu',
  )
  assert.is(await session.receive(), null)
  assert.match(await Initiator.login(other.uri, initiators.a).then(String, String), /status 202/)
  await demo.json('p1', 'export', 'set', 'grown', '--read-only-host', 'test')
  const reader = await cluster.login(other.uri, initiators.a)
  assert.equal([await reader.write(0, 1), await reader.read(0)], [statuses.checkCondition, 0])
  await demo.json('p1', 'export', 'delete', 'grown', '--force')
  assert.is(await reader.receive(), null)
  await demo.json('p1', 'export', 'create', 'grown', '--nbd')
})

test('a peer that gets its portal later receives the CHAP secrets, which no file contains', async () => {
  await demo.up('--no-volume', '--peers', '4')
  const change = ['export', 'set', 'vm', '--add-peer', 'p4']
  const { uris } = await demo.json<Reply<'iscsi.set'>>('p1', ...change)
  const uri = uris.at(-1)!.replace('//', `//qemu%${cluster.secret}@`)
  await until('a login', async () =>
    (await tool('iscsi-inq', '-i', initiators.qemu, uri)).includes('SHOAL'),
  )
  const search = tool(
    'grep',
    '-rlF',
    '--exclude-dir=disks',
    '-D',
    'skip',
    '-e',
    cluster.secret,
    demo.dir,
  )
  assert.instance(await search.catch(thrown => thrown), Error)
})

test('a fenced gateway closes its sessions, and returns by itself', async () => {
  const { other } = await cluster.paths()
  const session = await cluster.login(other.uri, initiators.a)
  await demo.json('p1', 'volume', 'fence', 'vm', '--peer', other.peer)
  assert.is(await session.receive(), null)
  const next = await cluster.login(other.uri, initiators.a)
  assert.is(await next.write(1, 1), good)
  next.socket.destroy()
})

test('a gateway survives being fenced while it is paused with writes in flight', async () => {
  await cluster.export('slow', 512)
  const { other, head } = await cluster.paths('slow')
  const session = await cluster.login(other.uri, initiators.a)
  assert.is(await session.write(0, 1), good)
  // The limit keeps the writes waiting at the head.
  await cluster.api().call('volume.set', { params: { name: 'slow' }, body: { iops_max: 1 } })
  for (let block = 0; block < 32; block++) session.start(...writeCommand(block, 2))
  await session.receive()
  const pid = demo.peer(other.peer).data_pid!
  await pause([pid])
  await demo
    .json(head.peer, 'volume', 'fence', 'slow', '--peer', other.peer)
    .finally(() => resume([pid]))
  while (await session.receive());
  const next = await cluster.login(other.uri, initiators.a)
  next.socket.destroy()
  assert.ok(identifyProcess(pid), 'the data process has crashed')
})

test('a preempted host stays fenced when the gateway with the head is killed', async () => {
  await cluster.export('quorum', 512)
  const { other, head } = await cluster.paths('quorum')
  const loser = await cluster.login(other.uri, initiators.a)
  const winner = await cluster.login(head.uri, initiators.b)
  assert.equal(
    [await loser.reserveOut('register', 0, 1), await loser.reserveOut('reserve', 1)],
    [good, good],
  )
  assert.equal([await loser.write(0, 1), await winner.write(0, 2)], [good, reservationConflict])
  assert.equal(
    [await winner.reserveOut('register', 0, 2), await winner.reserveOut('preempt', 2, 1)],
    [good, good],
  )
  assert.is(await winner.write(0, 2), good)
  await demo.killAtOnce(head.peer)
  assert.equal([await loser.write(0, 3), await loser.read(0)], [reservationConflict, 2])
  const reservation = (...args: string[]) =>
    demo.json<Reply<'reservation.show'>>(other.peer, 'volume', 'reservation', ...args)
  const { registrations } = await reservation('show', 'quorum')
  assert.equal(
    registrations.map(one => [one.initiator, one.holder]),
    [[initiators.b, true]],
  )
  await demo.waitFor(
    'a path down',
    ({ reasons }) => reasons.some(one => one.code === 'service_degraded'),
    undefined,
    other.peer,
  )
  await reservation('clear', 'quorum', '--confirm', 'quorum')
  await until('a write', async () => (await loser.write(0, 4)) === good)
  await demo.act('start', head.peer)
  const returned = await cluster.login(head.uri, initiators.b)
  assert.is(await returned.read(0), 4)
  for (const session of [loser, winner, returned]) session.socket.destroy()
})

test('a reservation survives a crash of all gateways', async () => {
  const holder = await cluster.login((await cluster.paths('quorum')).head.uri, initiators.a)
  assert.equal(
    [await holder.reserveOut('register', 0, 1), await holder.reserveOut('reserve', 1)],
    [good, good],
  )
  holder.socket.destroy()
  await demo.killAtOnce('p1', 'p2', 'p3')
  for (const peer of ['p1', 'p2', 'p3']) await demo.act('start', peer)
  const rival = await cluster.login((await cluster.paths('quorum')).head.uri, initiators.b)
  assert.is(await rival.write(0, 5), reservationConflict)
  rival.socket.destroy()
})

test.run()
