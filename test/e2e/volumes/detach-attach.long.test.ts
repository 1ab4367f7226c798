// Moves an export between peers without a takeover, and stops a peer while it has requests in
// flight.
import { spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import type { ServedDevice } from '../../../src/data/protocol.ts'
import { before } from '../../helpers/before.ts'
import { blockBytes, NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Exported {
  uri: string
}

const limitMs = 10_000
const pollMs = 20
/** How long the load runs before the restart, so that requests are in flight. */
const workMs = 2_000
const reconnectSeconds = 120

const test = suite('detach and attach')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
})
test.after(() => demo.down())

test('a second peer is refused with the name of the holder, and succeeds after the detach', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 0 1M', demo.uri)
  const refused = await demo.shoal('p2', 'export', 'create', 'demo', '--nbd', '--json')
  assert.is(refused.code, 5)
  const { error } = JSON.parse(refused.stdout)
  assert.is(error.data.holder, 'p1')
  assert.match(error.hint, /^on p1: shoal (detach demo|export delete demo)$/)
  await runHint(error.hint)
  const { uri } = await demo.json<Exported>('p2', 'export', 'create', 'demo', '--nbd')
  assert.not.match(
    await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x5a 0 1M', uri),
    /verification failed/,
  )
})

/** Runs the command that the refusal suggested, which frees the volume. */
async function runHint(hint: string): Promise<void> {
  const words = hint.replace(/^on p1: shoal /, '').split(' ')
  const result = await demo.shoal('p1', ...words)
  assert.is(result.code, 0, result.stderr)
}

test('a stopping peer completes requests in flight and drops later ones without an error', async () => {
  const { uri } = await demo.json<Exported>('p2', 'export', 'create', 'demo', '--nbd')
  const client = await NbdSocket.open(uri)
  assert.ok(client)
  // Pause the other replicas, so that the write stays in flight until the shutdown has begun.
  const others = ['p1', 'p3'].map(name => demo.peer(name).data_pid!)
  await pause(others)
  const written = client.write(0, Buffer.alloc(blockBytes, 0x77))
  await waitForHead('p2', 'has the write', head => (head.ops_in_flight ?? 0) > 0)
  process.kill(demo.peer('p2').pid!, 'SIGTERM')
  await waitForHead('p2', 'closes', head => head.state === 'closing')
  const late = client.read(9)
  resume(others)
  assert.equal(await written, { errno: 0, data: null })
  assert.is(await late, 'gone')
  await demo.act('stop', 'p2')
})

async function waitForHead(
  peer: string,
  what: string,
  matches: (head: ServedDevice) => boolean,
): Promise<void> {
  const socketPath = peerPaths(demo.peer(peer).dir).dataSocket
  const init = { socketPath, clock: systemClock, onEvent: () => {}, onClose: () => {} }
  const { client } = await DataClient.connect(init)
  const came = await poll(limitMs, pollMs, async () => {
    const served = await client.request('device.list', {})
    return served.some(matches) || undefined
  })
  client.close()
  assert.ok(came, `the head ${what}`)
}

test('a virtual machine sees only a pause when its peer restarts', async () => {
  await demo.act('start', 'p2')
  const { uri } = await demo.json<Exported>('p2', 'export', 'create', 'demo', '--nbd')
  const machine = await startReconnectingProxy(new URL(uri).searchParams.get('socket')!)
  try {
    const more = ['--iodepth=8', '--bs=4k', '--size=16M', '--rate_iops=400']
    const work = fio({ uri: machine.uri, rw: 'randwrite', more })
    await Promise.all([work, sleep(workMs).then(restartUnderWrites)])
  } finally {
    machine.end()
  }
})

/** Restarts p2 while the other replicas are paused, so that it abandons writes in flight. */
async function restartUnderWrites(): Promise<void> {
  const others = ['p1', 'p3'].map(name => demo.peer(name).data_pid!)
  await pause(others)
  await demo.act('stop', 'p2').finally(() => resume(others))
  await demo.act('start', 'p2')
}

/** Starts QEMU's reconnecting NBD client, as used for a VM's disk, and re-exports it for fio. */
async function startReconnectingProxy(
  peerSocket: string,
): Promise<{ uri: string; end: () => void }> {
  const socket = join(demo.dir, 'machine.sock')
  const disk = `driver=nbd,node-name=disk,export=demo,reconnect-delay=${reconnectSeconds}`
  const child = spawn(
    'qemu-storage-daemon',
    [
      ['--blockdev', `${disk},server.type=unix,server.path=${peerSocket}`],
      ['--nbd-server', `addr.type=unix,addr.path=${socket}`],
      ['--export', 'type=nbd,id=disk,node-name=disk,writable=on'],
    ].flat(),
    { stdio: 'inherit' },
  )
  const end = () => void child.kill('SIGKILL')
  const uri = `nbd+unix:///disk?socket=${socket}`
  const isThere = await poll(limitMs, pollMs, async () => {
    const client = existsSync(socket) ? await NbdSocket.open(uri) : null
    client?.close()
    return client ? true : undefined
  })
  if (!isThere) end()
  assert.ok(isThere, 'no qemu-storage-daemon')
  return { uri, end }
}

test.run()
