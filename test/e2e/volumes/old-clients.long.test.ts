// Two machines lose their volumes by a takeover while their peer is dead. They keep reconnecting, and the
// volumes return to that peer (docs/internals/clients.md). One uses NBD, and the other vhost-user.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { openClient, qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { QtestMachine } from '../../helpers/platforms/qtest-machine.ts'
import { until } from '../../helpers/until.ts'

const test = suite('old clients')
const demo = new DemoCluster()
const kinds = ['nbd', 'vhost-user'] as const
const machines: QtestMachine[] = []
let old: QtestMachine[] = []
let current: QtestMachine[] = []
const api = (peer: string) => apiOf(demo.peer(peer).server)

/** Exports both volumes, each of which is named after its protocol, and returns their addresses. */
function exportOn(peer: string, settings: object = {}): Promise<string[]> {
  return Promise.all(
    kinds.map(async kind => {
      const body = { volume: kind, kind, transient: true, ...settings }
      let uri = ''
      // A peer that has just started may know no leader yet.
      await until(`the export on ${peer}`, async () => {
        uri = (await api(peer).call('export.create', { body })).uri
        return true
      })
      return uri
    }),
  )
}

async function startMachines(name: string, uris: string[]): Promise<QtestMachine[]> {
  const started = await Promise.all(uris.map(uri => QtestMachine.start(demo.dir, name, uri)))
  machines.push(...started)
  return started
}

/** Returns an NBD address of a volume without its ID. The one for vhost-user first gets an NBD export. */
async function plainUri(peer: string, volume: string): Promise<string> {
  await api(peer).call('export.create', { body: { volume, kind: 'nbd' } })
  return `nbd+unix:///${volume}?socket=${demo.peer(peer).dir}/run/nbd.d/${volume}.sock`
}

async function expectContent(peer: string, byte: number): Promise<void> {
  for (const volume of kinds) await qemuIo(await plainUri(peer, volume), `read -P ${byte} 0 4k`)
}

/** An NBD client waits when it is refused, whereas a guest on vhost-user gets an error. */
async function expectOldWritesRefused(): Promise<void> {
  const [nbd, vhost] = old
  assert.not(await vhost!.completion(), 'the write of the old vhost-user machine has succeeded')
  await until('an attempt of the old NBD client', async () => {
    const { clients } = await api('p2').call('volume.clients', {
      params: { name: 'nbd' },
      query: {},
    })
    return clients.some(one => one.pid === nbd!.pid) || (await nbd!.outcome()) !== undefined
  })
  assert.is(await nbd!.outcome(), undefined)
}

before(test, async () => {
  await demo.up('--no-volume')
  for (const name of kinds) await createVolume(api('p1'), name, 8 << 20)
})
test.after(async () => {
  await Promise.all(machines.map(one => one.kill()))
  await demo.down()
})

test('a machine that was taken over does not write when its volume returns, even after a reset', async () => {
  old = await startMachines('old', await exportOn('p2'))
  for (const machine of old) assert.ok(await machine.write(0x11))
  await old[1]!.loseServer(() => demo.killAtOnce('p2'))
  await old[1]!.reset()
  for (const machine of old) await machine.submit(0x66)
  await exportOn('p3', { takeover: true })
  for (const volume of kinds) await qemuIo(await plainUri('p3', volume), 'write -P 0x22 0 4k')
  await demo.act('start', 'p2')
  const uris = await exportOn('p2', { handover_from: 'p3' })
  await expectOldWritesRefused()
  await expectContent('p3', 0x22)

  for (const name of kinds)
    await api('p3').call('volume.release', { params: { name }, body: { peer: null, force: true } })
  current = await startMachines('new', uris)
  for (const machine of current) assert.ok(await machine.write(0x33))
})

test('after a restart of the peer, the new machines continue and the old ones stay fenced', async () => {
  await old[1]!.loseServer(() => demo.killAtOnce('p2'))
  await old[1]!.reset()
  await old[1]!.submit(0x66)
  for (const machine of current) await machine.submit(0x44)
  await demo.act('start', 'p2')
  for (const machine of current) assert.ok(await machine.completion())
  await expectOldWritesRefused()
  await expectContent('p2', 0x44)
})

test('another peer names the clients, and warns of the old ones until they are stopped', async () => {
  const { stdout } = await demo.shoal('p1', 'volume', 'show', 'vhost-user', '--no-io')
  const line = (label: string, { pid }: QtestMachine, name: string) =>
    new RegExp(
      `^${label}:? +p2  process ${pid} \\(qemu-system-x86_64 for ${name}\\), vhost-user$`,
      'm',
    )
  assert.match(stdout, line('client', current[1]!, 'new'))
  assert.match(stdout, line('fenced client', old[1]!, 'old'))
  const namedBy = ({ reasons }: { reasons: { code: string; next: string }[] }) =>
    reasons
      .filter(one => one.code === 'client_fenced')
      .map(one => Number(/kill (\d+)/.exec(one.next)![1]))
  const status = await demo.waitFor('both warnings', one => namedBy(one).length === 2)
  assert.equal(namedBy(status).sort(), old.map(one => one.pid).sort())
  await Promise.all(old.map(one => one.kill()))
  await demo.waitFor('the end of the warnings', one => namedBy(one).length === 0)
})

test('the check before a restart names only the machine that would not reconnect', async () => {
  // Only one process can write to the volume.
  await current[0]!.kill()
  const fragile = await QtestMachine.start(demo.dir, 'fragile', await plainUri('p2', 'nbd'), false)
  machines.push(fragile)
  const input = { params: { name: 'p2' }, query: { restart: true } }
  const named = async () => {
    const { reasons } = await api('p1').call('peer.ok_to_stop', input)
    return reasons.filter(one => one.includes('reconnection')).map(one => one.split(', ')[0])
  }
  await until('the objection', async () => (await named()).length > 0)
  assert.equal(await named(), [`process ${fragile.pid} (qemu-system-x86_64 for fragile) uses nbd`])
  await fragile.kill()
  const uri = await plainUri('p2', 'nbd')
  const [plain, patient] = await Promise.all([0, 600].map(s => openClient(uri, s)))
  let unverified: string[] = []
  await until('the reply of p2', async () => {
    unverified = (await api('p1').call('peer.ok_to_stop', input)).unverified
    return !unverified.includes('p2 has not reported its clients')
  })
  for (const client of [plain, patient]) client!.close()
  assert.match(unverified.join('\n'), /^process \d+ \(qemu-io\) uses nbd$/)
  await until('the end of the objection', async () => (await named()).length === 0)
})

test.run()
