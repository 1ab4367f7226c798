// Where the head of a shared volume runs (docs/internals/shared-volumes.md, rules B13 to B15). p1 has the
// disk, and p2 and p3 use the volume. No client may see an error, and all replies must be linearizable.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { type BlockClient, History } from '../../helpers/clients/history.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { createVolume, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const volume = 'gfs'
const blocks = 16

requireRoot('a network namespace for each peer')
const test = suite('the head of a shared volume')
const net = new NetCluster({ peers: 3, diskless: ['p2', 'p3'] })
const history = new History()
const clients = new Map<string, BlockClient>()

before(test, async () => {
  await net.up()
  await createVolume(net.peer('p1').api, volume, 16 * 2 ** 20)
  await net.peer('p1').api.call('volume.set', { params: { name: volume }, body: { shared: true } })
  for (const peer of ['p2', 'p3']) {
    const { api } = net.peer(peer)
    const { uri } = await exportAt(api, volume, { limitMs: hangGuardMs })
    await waitUntilServed(api, volume, hangGuardMs)
    clients.set(peer, history.client((await NbdSocket.open(uri))!))
  }
})
test.after(() => {
  for (const { socket } of clients.values()) socket.close()
  return net.down()
})

test('the head moves to the peer that writes', async () => {
  assert.is(await head(), 'p2')
  let isOver = false
  const writing = use('p3', () => isOver)
  try {
    await until('the head on p3', async () => (await head()) === 'p3')
    await sleep(500)
  } finally {
    isOver = true
  }
  console.log(`      the longest write and read took ${await writing} ms`)
  await history.expectLinearizable()
})

const faults = {
  'drops all packets': () => net.cutBoth('p2', 'p3'),
  'refuses connections': () => net.refuse('p2', 'p3'),
}
for (const [fault, inject] of Object.entries(faults)) {
  test(`a peer continues while its link to the head ${fault}`, async () => {
    inject()
    // These are too few writes for a move of the head.
    const waits = await Promise.all(['p2', 'p3'].map(peer => use(peer, round => round === 20)))
    console.log(`      the longest write and read took ${waits.join(' and ')} ms`)
    assert.equal([await head(), await isRelayed()], ['p3', true])
    await history.expectLinearizable()
    net.heal()
    await until('the end of the relay', async () => !(await isRelayed()))
  })
}

/** Writes and reads on one peer until `isOver`, and returns the time of the slowest pair in ms. */
async function use(peer: string, isOver: (round: number) => boolean): Promise<number> {
  const client = clients.get(peer)!
  let longestMs = 0
  for (let round = 0; !isOver(round); round++) {
    const startMs = performance.now()
    assert.ok(await client.write(round % blocks), `a write on ${peer} failed`)
    assert.is.not(await client.read((round + 1) % blocks), null, `a read on ${peer} failed`)
    longestMs = Math.max(longestMs, performance.now() - startMs)
    await sleep(2)
  }
  return Math.round(longestMs)
}

async function head(): Promise<string | null> {
  return (await net.peer('p1').api.call('volume.show', { params: { name: volume } })).head
}

async function isRelayed(): Promise<boolean> {
  const links = await net.peer('p1').api.call('network.links')
  return links.some(link => link.relay !== null)
}

test.run()
