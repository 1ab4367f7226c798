// Exports a volume over iSCSI on three gateways, and uses it with libiscsi's conformance suite, with
// QEMU, and with an initiator that abandons a paused gateway. conformance.long.test.ts runs the whole
// suite.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import {
  Initiator,
  opcodes,
  statuses,
  writeCommand,
} from '../../helpers/clients/iscsi-initiator.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { countReads } from '../../helpers/cluster/read-counts.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'
import { ordinaryTests, runSuites } from './conformance.ts'

const test = suite('iSCSI')
const cluster = new IscsiCluster()
/** How long Linux waits after abandoning a path before it repeats a write on another one. */
const recoveryTimeoutMs = 5_000
/** These suites sleep, or repeat a command hundreds of times. */
const slowSuites =
  /^(Compare|Read1[26]|Prefetch16|Reserve6|Unmap|Verify|Write(1|Same|Verify)|iSCSIcmdsn|Multipath)/
const fromSlowSuites = [
  'Read16.ZeroBlocks',
  'WriteSame16.InvalidDataOutSize',
  'Unmap.VPD',
  'CompareAndWrite.DpoFua',
  'Reserve6.Simple',
  'Reserve6.2Initiators',
  'MultipathIO.Reset',
]

before(test, () => cluster.start())
test.after(() => cluster.down())

test("libiscsi's tests of reservations, multipath and block commands pass across two gateways", async () => {
  const quick = (await ordinaryTests()).filter(name => !slowSuites.test(name))
  await runSuites(cluster, 'vm', [...quick, ...fromSlowSuites])
})

test('QEMU writes with CHAP through one gateway, and reads through another', async () => {
  const { other, head } = await cluster.paths()
  const as = (password: string, { portal, uri }: typeof head) => {
    const login = { user: 'qemu', password, 'initiator-name': initiators.qemu }
    const lun = { portal, target: uri.split('/')[3], lun: 0 }
    return `json:${JSON.stringify({ file: { driver: 'iscsi', transport: 'tcp', ...lun, ...login } })}`
  }
  const changes = ['write -P 7 1M 3M', 'write -z 2M 4k', 'discard 3M 64k']
  await qemuIo(as(cluster.secret, other), ...changes)
  const contents = ['-P 7 1M 1M', '-P 0 2M 4k', '-P 7 2052k 1020k', '-P 0 3M 64k']
  await qemuIo(as(cluster.secret, head), ...contents.map(range => `read ${range}`))
  assert.match(
    await qemuIo(as('wrongwrongwrong', head), 'read 0 512').then(String, String),
    /Authentication/,
  )
})

test('QEMU reads and writes through the URIs of the export', async () => {
  const { other, head } = await cluster.paths()
  await qemuIo(other.uri, 'write -P 9 8M 64k')
  await qemuIo(head.uri, 'read -P 9 8M 64k')
})

test('a gateway reads without the head', async () => {
  const { other } = await cluster.paths()
  const reads = () => qemuIo(other.uri, ...Array.from({ length: 20 }, () => 'read -P 9 8M 64k'))
  const count = () => countReads('vm', cluster.api(other.peer), reads)
  await until('a direct read', async () => (await count()).direct > 0)
})

test('requests beyond the memory budgets of a gateway and of the head wait, and all complete', async () => {
  const { other } = await cluster.paths()
  const load = ['bench', '-f', 'raw', '-d', '32', '-c', '32', '-s', '1M', '-o', '16M']
  await tool('qemu-img', ...load, '-w', '--pattern=5', other.uri)
  // The reads of several sessions together exceed the forwarder's share at the head.
  await Promise.all([1, 2, 3].map(() => tool('qemu-img', ...load, other.uri)))
  await qemuIo(other.uri, 'read -P 5 16M 32M')
})

test('an initiator that ignores NOP-Ins can write', async () => {
  const session = await Initiator.login((await cluster.paths()).other.uri, initiators.a)
  session.isFirmware = true
  assert.equal([await session.write(8, 5), await session.read(8)], [statuses.good, 5])
  session.socket.destroy()
})

test('a write that sends a partial block is refused', async () => {
  const session = await Initiator.login((await cluster.paths()).head.uri, initiators.a)
  assert.is(await session.write(7, 1), statuses.good)
  const [cdb, data] = writeCommand(7, 2)
  assert.is((await session.run(cdb, data.subarray(0, 200))).status, statuses.checkCondition)
  assert.is(await session.read(7), 1)
  session.socket.destroy()
})

test('an unknown initiator and a malformed PDU end their own connections only', async () => {
  const { head } = await cluster.paths()
  const session = await Initiator.login(head.uri, initiators.a)
  assert.match(
    await Initiator.login(head.uri, 'iqn.2026-01.test:x').then(String, String),
    /status 202/,
  )
  const garbage = await Initiator.connect(head.uri)
  garbage.socket.write(Buffer.alloc(48, 0xff))
  assert.is(await garbage.receive(), null)
  assert.is(await session.write(0, 1), statuses.good)
  session.socket.destroy()
  const listed = await tool('iscsi-ls', '-i', initiators.a, `iscsi://${head.portal}`)
  assert.is(listed.match(/Portal:/g)?.length, 3, listed)
})

test('a write that waited in a paused gateway does not overwrite newer data', async () => {
  const { other, head } = await cluster.paths()
  const abandoned = await Initiator.login(other.uri, initiators.a)
  const working = await Initiator.login(head.uri, initiators.a)
  assert.is(await abandoned.write(9, 1), statuses.good)
  assert.is(await abandoned.read(9), 1)
  const pids = [cluster.demo.peer(other.peer).data_pid!]
  await pause(pids)
  try {
    abandoned.start(...writeCommand(9, 2))
    await sleep(recoveryTimeoutMs)
    assert.equal(
      [await working.write(9, 2), await working.write(9, 3)],
      [statuses.good, statuses.good],
    )
  } finally {
    resume(pids)
  }
  // The gateway has the write now. It asks for a sign of life, unless it has closed the session.
  assert.is((await abandoned.receive())?.opcode ?? opcodes.ping, opcodes.ping)
  // A read through the resumed gateway is ordered after everything that this gateway has forwarded.
  const later = await cluster.login(other.uri, initiators.b)
  assert.equal([await later.read(9), await working.read(9)], [3, 3])
  for (const session of [abandoned, working, later]) session.socket.destroy()
})

test('a RESERVE(6) ends with its gateway', async () => {
  await cluster.demo.waitHealthy()
  const { other, head } = await cluster.paths()
  const holder = await cluster.login(other.uri, initiators.a)
  const rival = await cluster.login(head.uri, initiators.b)
  await holder.read(0)
  assert.is((await holder.run([0x16, 0, 0, 0, 0, 0])).status, statuses.good)
  assert.is(await rival.write(10, 1), statuses.reservationConflict)
  await cluster.demo.killAtOnce(other.peer)
  await until('the release', async () => (await rival.write(10, 2)) === statuses.good)
  for (const session of [holder, rival]) session.socket.destroy()
})

test.run()
