// Tests with QEMU that one host at a time writes through an NBD export with TLS, and that a live migration
// hands the volume over (docs/internals/clients.md, rules C5 and C7).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { type OpenClient, openClient, qemuIo } from '../../helpers/clients/qemu-io.ts'
import { TlsCluster } from '../../helpers/cluster/tls-cluster.ts'
import { until } from '../../helpers/until.ts'

const test = suite('one host')
const cluster = new TlsCluster()
const { demo } = cluster
const clients: OpenClient[] = []
before(test, () => cluster.start(1))
test.after.each(() => {
  for (const client of clients.splice(0)) client.close()
})
test.after(() => demo.down())

const shoal = (line: string) => demo.json('p1', ...line.split(' '))
const holds = (volume: string, byte: number) =>
  qemuIo(cluster.uri('a', volume), `read -P ${byte} 0 4k`)

/** Exports a new volume to both hosts, lets the first write, and opens it on the second. */
async function openTwice(volume: string): Promise<[OpenClient, OpenClient]> {
  await cluster.export(volume, 'a,b')
  const first = await openClient(cluster.uri('a', volume), 600)
  clients.push(first)
  assert.ok(await first.write(0, 1))
  const second = await openClient(cluster.uri('b', volume), 600)
  clients.push(second)
  return [first, second]
}

/** Waits until the peer has reported an event about a volume. */
async function reported(code: string, volume: string): Promise<void> {
  await until(`the event ${code}`, async () => {
    const events = await cluster.api().call('event.list', { query: {} })
    return events.some(one => one.code === code && one.subject === `volume ${volume}`)
  })
}

/** Waits until the status has a finding whose message contains `text`. */
async function found(code: string, text: string): Promise<void> {
  await demo.waitFor(`the finding ${code}`, ({ reasons }) =>
    reasons.some(one => one.code === code && one.message.includes(text)),
  )
}

test('a machine that is started on a second host cannot write', async () => {
  const [first, second] = await openTwice('twice')
  let isWritten: boolean | undefined
  void second.write(0, 2).then(outcome => {
    isWritten = outcome
  })
  await until('the answer', async () => (await first.write(4096, 1)) && isWritten !== undefined)
  assert.is(isWritten, false)
  await reported('writer_refused', 'twice')
  await first.run('quit')
  assert.not(await second.write(0, 2))
  await holds('twice', 1)
})

test('the destination of a migration writes once the source has closed the export', async () => {
  const [source, destination] = await openTwice('moved')
  assert.ok(await source.write(0, 2))
  const written = destination.write(0, 3)
  await holds('moved', 2)
  await source.run('quit')
  assert.ok(await written)
  await holds('moved', 3)
})

test('a machine whose process has crashed starts on another host, and can return', async () => {
  const [first, second] = await openTwice('killed')
  first.close()
  assert.ok(await second.write(0, 2))
  await second.run('quit')
  await qemuIo(cluster.uri('a', 'killed'), 'write -P 3 0 4k')
})

test('a host that has vanished is succeeded, and barred until the operator confirms', async () => {
  const [first, second] = await openTwice('crashed')
  // The peer must not see the close, as if the host had lost its power.
  await demo.killAtOnce('p1')
  first.close()
  await demo.act('start', 'p1')
  assert.ok(await second.write(0, 2))
  await second.run('quit')
  await found('host_barred', 'host a may still run')
  const written = qemuIo(cluster.uri('a', 'crashed'), 'write -P 3 0 4k')
  await found('requests_held', 'requests to crashed on p1')
  await holds('crashed', 2)
  await shoal('host set a --restarted')
  await written
})

test('removing the host frees the volume too', async () => {
  const [, second] = await openTwice('removed')
  const written = second.write(0, 2)
  await shoal('export set removed --remove-host a')
  assert.ok(await written)
})

test('a process on the peer and a host exclude each other', async () => {
  const [remote] = await openTwice('both')
  const { uri } = await cluster
    .api()
    .call('export.create', { body: { volume: 'both', kind: 'nbd' } })
  assert.match(await qemuIo(uri, 'write 0 4k').then(String, String), 'Permission denied')
  await remote.run('quit')
  await until('a local write', () => qemuIo(uri, 'write 0 4k').then(() => true))
  const local = await openClient(uri)
  clients.push(local)
  assert.ok(await local.write(0, 4))
  const written = qemuIo(cluster.uri('b', 'both'), 'write -P 5 0 4k')
  await reported('writer_waits', 'both')
  await holds('both', 4)
  await local.run('quit')
  await written
})

test('all hosts write to a shared volume', async () => {
  const [first, second] = await openTwice('shared')
  await shoal('volume set shared --shared')
  assert.equal([await second.write(0, 2), await first.write(0, 3)], [true, true])
})

test.run()
