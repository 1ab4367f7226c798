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
import { pause, wake } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Exported {
  uri: string
}

const limitMs = 10_000
const pollMs = 20
/** Before the restart, which is to meet requests in flight. */
const workMs = 2_000
const reconnectSeconds = 120

const move = suite('one peer at a time')
const demo = new DemoCluster()
before(move, async () => {
  await demo.up()
})
move.after(() => demo.down())

move('a second peer is refused, told who has it, and served at once afterwards', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 0 1M', demo.uri)
  const refused = await demo.shoal('p2', 'export', 'create', 'demo', '--nbd', '--json')
  assert.is(refused.code, 5)
  const { error } = JSON.parse(refused.stdout)
  assert.is(error.data.holder, 'p1')
  assert.match(error.hint, /^on p1: shoal (detach demo|export delete \d+)$/)
  await runHint(error.hint)
  const { uri } = await demo.json<Exported>('p2', 'export', 'create', 'demo', '--nbd')
  assert.not.match(
    await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x5a 0 1M', uri),
    /verification failed/,
  )
})

/** Does what the refusal said, until the volume is free. */
async function runHint(hint: string): Promise<void> {
  const words = hint.replace(/^on p1: shoal /, '').split(' ')
  const ran = await demo.shoal('p1', ...words)
  assert.is(ran.code, 0, ran.stderr)
}

move('a peer that stops answers what is in flight, and the rest without an error', async () => {
  const { uri } = await demo.json<Exported>('p2', 'export', 'create', 'demo', '--nbd')
  const client = await NbdSocket.open(uri)
  assert.ok(client)
  // Without an answer of the others a write stays in flight, however long the stop takes to begin.
  const others = ['p1', 'p3'].map(name => demo.peer(name).data_pid!)
  await pause(others)
  const written = client.write(0, Buffer.alloc(blockBytes, 0x77))
  await untilHead('p2', 'has the write', head => (head.ops_in_flight ?? 0) > 0)
  process.kill(demo.peer('p2').pid!, 'SIGTERM')
  await untilHead('p2', 'closes', head => head.state === 'closing')
  const late = client.read(9)
  wake(others)
  assert.equal(await written, { errno: 0, data: null })
  assert.is(await late, 'gone')
  await demo.act('stop', 'p2')
})

async function untilHead(
  peer: string,
  what: string,
  isSo: (head: ServedDevice) => boolean,
): Promise<void> {
  const socketPath = peerPaths(demo.peer(peer).dir).dataSocket
  const init = { socketPath, clock: systemClock, onEvent: () => {}, onClose: () => {} }
  const { client } = await DataClient.connect(init)
  const came = await poll(limitMs, pollMs, async () => {
    const served = await client.request('device.list', {})
    return served.some(isSo) || undefined
  })
  client.close()
  assert.ok(came, `the head ${what}`)
}

move('a virtual machine notices nothing of a restart but a pause', async () => {
  await demo.act('start', 'p2')
  const { uri } = await demo.json<Exported>('p2', 'export', 'create', 'demo', '--nbd')
  const machine = await connectAgain(new URL(uri).searchParams.get('socket')!)
  try {
    const more = ['--iodepth=8', '--bs=4k', '--size=16M', '--rate_iops=400']
    const work = fio({ uri: machine.uri, rw: 'randwrite', more })
    await Promise.all([work, sleep(workMs).then(restartUnderWrites)])
  } finally {
    machine.end()
  }
})

/** Without an answer of the others, writes are in flight until the peer gives them up. */
async function restartUnderWrites(): Promise<void> {
  const others = ['p1', 'p3'].map(name => demo.peer(name).data_pid!)
  await pause(others)
  await demo.act('stop', 'p2').finally(() => wake(others))
  await demo.act('start', 'p2')
}

/** What QEMU does for the disk of a machine, shown to whoever plays the machine. */
async function connectAgain(peerSocket: string): Promise<{ uri: string; end: () => void }> {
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

move.run()
