// Tests with QEMU that an NBD export has one writer, and that no host writes through two peers
// (docs/internals/clients.md, rule C5).
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { type OpenClient, openClient, qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { TlsCluster } from '../../helpers/cluster/tls-cluster.ts'
import { freeAddress } from '../../helpers/free-address.ts'
import { until } from '../../helpers/until.ts'

const test = suite('one writer')
const cluster = new TlsCluster()
const { demo } = cluster
const clients: OpenClient[] = []
before(test, () => cluster.start(2))
test.after.each(() => {
  for (const client of clients.splice(0)) client.close()
})
test.after(() => demo.down())

const outcome = (call: Promise<unknown>) => call.then(() => 'it succeeded', String)
/** What QEMU reports when it opens a read-only export for writing. */
const readOnly = 'Could not open image: Permission denied'

async function open(uri: string, reconnectSeconds = 0): Promise<OpenClient> {
  clients.push(await openClient(uri, reconnectSeconds))
  return clients.at(-1)!
}

async function exportNew(volume: string): Promise<string> {
  await createVolume(cluster.api(), volume, 8 << 20)
  return (await cluster.api().call('export.create', { body: { volume, kind: 'nbd' } })).uri
}

test('a second process can only read, until the volume is shared', async () => {
  const uri = await exportNew('vm')
  assert.ok(await (await open(uri)).write(0, 1))
  assert.match(await outcome(qemuIo(uri, 'write 0 4k')), readOnly)
  await qemuIo(uri, 'read -P 1 0 4k')
  await demo.json('p1', 'volume', 'set', 'vm', '--shared')
  await until('a second writer', () => qemuIo(uri, 'write -P 2 0 4k').then(() => true))
})

test('of two that have opened it at once, the later writer stays refused', async () => {
  const uri = await exportNew('twice')
  const [first, second] = [await open(uri), await open(uri)]
  assert.equal([await first.write(0, 1), await second.write(0, 2)], [true, false])
  await first.run('quit')
  assert.not(await second.write(0, 2))
  await qemuIo(uri, 'read -P 1 0 4k', 'write 0 4k')
})

test('one process writes through several connections', async () => {
  const uri = await exportNew('copy')
  await tool('nbdcopy', '--connections=4', '--threads=4', '--allocated', cluster.uri('a'), uri)
})

test('the jobs of fio count as one writer', async () => {
  const job = ['--name=jobs', '--ioengine=nbd', '--rw=randwrite', '--size=256k', '--numjobs=4']
  await tool('fio', ...job, `--uri=${await exportNew('jobs')}`)
})

test('a connection keeps the volume after the process that opened it has exited', async () => {
  const uri = await exportNew('handed')
  // As nbd-client does for the kernel, this leaves its socket to another owner, which ends with its input.
  const opening = Buffer.from('\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0').toString('hex')
  const write = `2560951300000001${'00'.repeat(16)}00001000${'41'.repeat(4096)}`
  const script = `
    const socket = require('node:net').connect(process.argv[1])
    socket.write('${opening}${write}', 'hex')
    let received = 0
    socket.on('data', bytes => {
      // The greeting, the size with the flags, and the reply to the write.
      if ((received += bytes.length) < 18 + 10 + 16) return
      require('node:child_process').spawn('cat', { stdio: [3, 'ignore', 'ignore', socket] })
      process.exit()
    })`
  const socket = new URL(uri).searchParams.get('socket')!
  const opener = spawn(process.execPath, ['-e', script, socket], {
    stdio: ['ignore', 'ignore', 'inherit', 'pipe'],
  })
  try {
    await once(opener, 'exit')
    await qemuIo(uri, 'read -P 65 0 4k')
    assert.match(await outcome(qemuIo(uri, 'write 0 4k')), readOnly)
  } finally {
    opener.stdio[3]!.destroy()
  }
  await until('the next writer', () => qemuIo(uri, 'write 0 4k').then(() => true))
})

test('a machine that is started twice on one host writes only once over TLS', async () => {
  await cluster.export('host', 'a')
  const [first, second] = [
    await open(cluster.uri('a', 'host')),
    await open(cluster.uri('a', 'host')),
  ]
  assert.ok(await first.write(0, 1))
  let isWritten: boolean | undefined
  void second.write(0, 2).then(result => {
    isWritten = result
  })
  await until('the answer', async () => (await first.write(4096, 1)) && isWritten !== undefined)
  assert.is(isWritten, false)
  await second.run('quit')
  await qemuIo(cluster.uri('a', 'host'), 'read -P 1 0 4k')
})

test('a host cannot write to a shared volume through two peers', async () => {
  await demo.json('p1', 'volume', 'set', 'img', '--shared')
  const listen = ['--listen', await freeAddress('127.0.0.1')]
  const onSecondPeer = (...access: string[]) =>
    demo.shoal('p2', 'export', 'create', 'img', ...listen, ...access)
  assert.match((await onSecondPeer('--host', 'a')).stderr, 'through several peers')
  await until(
    'the export for another host',
    async () => (await onSecondPeer('--host', 'b')).code === 0,
  )
  const widened = await demo.shoal('p1', 'export', 'set', 'img', '--host', 'b')
  assert.match(widened.stderr, 'through several peers')
})

test('the writer keeps the volume while it has not reconnected after a restart', async () => {
  const uri = await exportNew('restart')
  const owner = await open(uri, 600)
  assert.ok(await owner.write(0, 1))
  await demo.killAtOnce('p1')
  await demo.act('start', 'p1')
  await until('the export', () => qemuIo(uri, 'read -P 1 0 4k').then(() => true))
  assert.match(await outcome(qemuIo(uri, 'write 0 4k')), readOnly)
  assert.ok(await owner.write(0, 3))
})

test.run()
