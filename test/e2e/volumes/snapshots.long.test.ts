// Takes snapshots under verified load, kills peers, deletes snapshots out of order, and compares
// every remaining one byte for byte. Also covers groups, clones and schedules in a real cluster.
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, exportAt, retry, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

/** The load uses the start of the volume, and the test writes known patterns behind it. */
const loadMib = 8
const pollMs = 200

const test = suite('snapshots')
const demo = new DemoCluster()
const at = (peer: string) => apiOf(demo.peer(peer).server)
/** The file with the content that each snapshot had right after it was taken. */
const images = new Map<string, string>()
before(test, async () => {
  await demo.up('--no-volume', '--disk-size', '256MiB')
})
test.after(() => demo.down())

async function createVolume(name: string, peer: string): Promise<string> {
  const body = { name, size: 12 * 2 ** 20, policy: null, block_size: 512 } as const
  await at(peer).call('volume.create', { body })
  return (await exportAt(at(peer), name, { limitMs: hangGuardMs })).uri
}

/** Only one process can write to a volume. Returns a URI whose clients all write through this one. */
async function relayed(uri: string): Promise<string> {
  const [socket, own] = [new URL(uri).searchParams.get('socket')!, `${demo.dir}/relay.sock`]
  const relay = createServer(client => pipeline(client, connect(socket), client, () => undefined))
  await once(relay.listen(own).unref(), 'listening')
  return uri.replace(socket, own)
}

async function exported<T>(peer: string, name: string, use: (uri: string) => Promise<T>) {
  const { id, uri } = await exportAt(at(peer), name, { limitMs: hangGuardMs })
  const result = await use(uri)
  await retry(hangGuardMs, () => at(peer).call('export.delete', { params: { id } }))
  return result
}

function take(peer: string, ...snapshots: string[]) {
  const body = { snapshots, keep_ms: null, lock_ms: null, freeze: false }
  return retry(hangGuardMs, () => at(peer).call('snapshot.create', { body }))
}

async function remove(...snapshots: string[]): Promise<void> {
  await demo.json('p1', 'snapshot', 'delete', ...snapshots, '--confirm', snapshots[0]!)
  for (const name of snapshots) images.delete(name)
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  assert.ok(await poll(hangGuardMs, pollMs, async () => (await isTrue()) || undefined), what)
}

const untilMerged = () =>
  until('merged', async () => !(await at('p1').call('task.list')).some(t => t.kind === 'merge'))

const compare = (peer: string, name: string, image: string) =>
  exported(peer, name, uri => tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', image, uri))

async function compareAll(peer: string): Promise<void> {
  for (const [name, image] of images) await compare(peer, name, image)
}

/** Takes `db@ROUND` between two writes, of which it must hold only the first, and records its image. */
async function takeRound(uri: string, round: number): Promise<void> {
  const io = (target: string, ...commands: string[]) =>
    tool('qemu-io', '-f', 'raw', '-d', 'unmap', ...commands.flatMap(one => ['-c', one]), target)
  const [shared, own] = [`${loadMib}M 6k`, `${(loadMib + 1) * 1024 + round * 128}k 128k`]
  const previous = `${(loadMib + 1) * 1024 + (round - 1) * 128}k 64k`
  await io(uri, `write -P ${round} ${shared}`, `write -P ${round} ${own}`, `discard ${previous}`)
  const [name, image] = [`db@${round}`, `${demo.dir}/${round}.img`]
  await take('p1', name)
  await io(uri, `write -P 255 ${shared}`)
  await exported('p1', name, from => tool('nbdcopy', from, image))
  await io(image, `read -P ${round} ${shared}`, `read -P ${round} ${own}`, `read -P 0 ${previous}`)
  images.set(name, image)
}

test('snapshots stay unchanged through load, kills and merges', async () => {
  const uri = await relayed(await createVolume('db', 'p1'))
  const load = Load.verified(uri, untilStopped, [
    '--bs=4k',
    `--size=${loadMib}M`,
    '--rate_iops=300',
  ])
  try {
    for (const round of [1, 2, 3, 4, 5, 6]) {
      await load.waitForProgress(at('p1'), 'db')
      await takeRound(uri, round)
      if (round === 2) await demo.killAtOnce('p3')
      if (round === 4) await remove('db@2')
    }
    await demo.act('start', 'p3')
    await remove('db@5')
    await demo.waitHealthy()
    await untilMerged()
    await load.stop()
  } finally {
    load.kill()
  }
  // A head reads from its local replica, so this checks the one that missed snapshots and a merge.
  await compareAll('p3')

  await tool('nbdcopy', uri, `${demo.dir}/final.img`)
  await remove('db@6', 'db@1')
  await demo.killAtOnce('p1')
  await compareAll('p2')
  await demo.act('start', 'p1')
  await waitUntilServed(at('p1'), 'db', hangGuardMs)
  await demo.waitHealthy()
  await untilMerged()
  await compareAll('p1')
  await compare('p1', 'db', `${demo.dir}/final.img`)
})

test('a clone outlives its volume, and frees it by flattening', async () => {
  await demo.json('p2', 'snapshot', 'rollback', 'db@3', '--no-undo', '--confirm', 'db')
  await compare('p2', 'db', images.get('db@3')!)
  await demo.json('p2', 'policy', 'create', 'two', '--replicas', '2')
  await demo.json('p2', 'volume', 'clone', 'db@4', 'copy', '--policy', 'two')
  assert.match((await demo.shoal('p2', 'snapshot', 'list')).stdout, /db@4 .*iB .*iB .* copy/)
  assert.match((await demo.shoal('p2', 'volume', 'delete', 'db')).stderr, 'snapshots (3, 4)')
  await demo.json('p2', 'volume', 'delete', 'db', '--purge', '--confirm', 'db')
  await compare('p3', 'copy', images.get('db@4')!)
  await demo.json('p2', 'volume', 'flatten', 'copy', '--wait')
  await until('purged', async () => (await at('p1').call('volume.list')).length === 1)
  await compare('p1', 'copy', images.get('db@4')!)
})

test('a group across two peers holds a prefix of the writes', async () => {
  const sockets = [
    (await NbdSocket.open(await createVolume('first', 'p1')))!,
    (await NbdSocket.open(await createVolume('second', 'p2')))!,
  ]
  let [counter, isRunning] = [0, true]
  const writer = (async () => {
    for (const block = Buffer.alloc(4096); isRunning;) {
      block.writeUInt32LE(++counter)
      for (const socket of sockets)
        assert.is(((await socket.write(0, block)) as { errno: 0 }).errno, 0)
    }
  })()
  const groups = ['g1', 'g2', 'g3', 'g4']
  try {
    for (const name of groups) await take('p3', `first@${name}`, `second@${name}`)
  } finally {
    isRunning = false
    await writer
    for (const socket of sockets) socket.close()
  }
  const counterIn = (name: string) =>
    exported('p3', name, async uri => {
      const socket = (await NbdSocket.open(uri))!
      const { data } = (await socket.read(0)) as { data: Buffer }
      socket.close()
      return data.readUInt32LE()
    })
  for (const name of groups) {
    const [first, second] = [await counterIn(`first@${name}`), await counterIn(`second@${name}`)]
    assert.ok([0, 1].includes(first - second), `${name} has the counters ${first} and ${second}`)
  }
  assert.ok((await counterIn('second@g4')) > (await counterIn('second@g1')))
})

test('the leader takes scheduled snapshots, thins them out, and deletes expired ones', async () => {
  await demo.json('p2', 'snapshot', 'create', 'copy@brief', '--keep', '3s')
  await demo.json('p2', 'schedule', 'add', '--volume', 'copy', '--every', '2s', '--keep', '4s')
  const seen = new Set<string>()
  await until('thinned out', async () => {
    const { snapshots } = await at('p1').call('volume.show', { params: { name: 'copy' } })
    for (const name of snapshots) seen.add(name)
    return seen.size >= 5 && snapshots.length === 2 && !snapshots.includes('brief')
  })
  assert.match((await demo.shoal('p2', 'volume', 'show', 'copy')).stdout, 'every 2s, keep 2 x 2s')
  await demo.json('p2', 'schedule', 'remove', 'copy@2s')
  const [newest] = (await at('p2').call('snapshot.list', { query: { volume: 'copy' } })).slice(-1)
  await compare('p2', newest!.name, images.get('db@4')!)
})

test.run()
