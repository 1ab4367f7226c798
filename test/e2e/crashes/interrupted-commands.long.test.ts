// Sends SIGKILL at a random time during each command that changes the cluster. The victim is the
// data process, the control process or both on the receiving peer, or the leader. Repeating the
// command must succeed or report that it is done, and no partial state may remain. SHOAL_ROUNDS and
// SHOAL_SEED set the number of rounds and the seed.
import { rmSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { before } from '../../helpers/before.ts'
import { retry } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { NetCluster, type NetPeer } from '../../helpers/cluster/net-cluster.ts'
import {
  CommandInterrupter,
  type Stage,
  until,
  type Victim,
  victims,
} from '../../helpers/scenarios/interrupted-command.ts'
import { sized } from '../../helpers/size.ts'

const rounds = Number(process.env.SHOAL_ROUNDS ?? sized(1, 3))
const seed = Number(process.env.SHOAL_SEED ?? 1)
const limitMs = 120_000
const mebibyte = 2 ** 20
const slackBytes = 2 * mebibyte
/** The peer that receives the commands which do not concern a particular peer. */
const defaultPeer = 'p2'

const test = suite('interrupted commands')
const net = new NetCluster({ peers: 3 })
const interrupter = new CommandInterrupter(net, seededRandom(seed))
const api = (name = defaultPeer) => net.peer(name).api
let newest = 3
let usedBefore = 0

before(test, async () => {
  await net.up()
  await net.waitHealthy(limitMs)
  usedBefore = await usedBytes()
})
test.after(() => net.down())

for (let round = 1; round <= rounds; round++) {
  for (const victim of victims) {
    test(`round ${round}, ${victim.name}: volumes`, () => testVolumeCommands(victim))
    test(`round ${round}, ${victim.name}: peers and disks`, () => testPeerCommands(victim))
  }
  for (const [at, victim] of victims.filter(({ isLeader }) => !isLeader).entries())
    test(`round ${round}, ${victim.name}: cluster init`, () =>
      testClusterInit(victim, (round + at) % 2 === 0))
}

async function testVolumeCommands(victim: Victim): Promise<void> {
  const body = { name: 'v', size: 64 * mebibyte, policy: 'default', block_size: 4096 } as const
  const find = async () => (await api().call('volume.list')).filter(one => one.name === 'v')
  await interrupter.run(victim, {
    ...{ name: 'volume create', at: defaultPeer, done: ['exists'] },
    send: () => api().call('volume.create', { body }),
    check: async () => (await find()).length === 1,
  })
  await writeTo('v', 16)
  const params = { name: 'v' }
  await interrupter.run(victim, {
    ...{ name: 'volume resize', at: defaultPeer, done: [] },
    send: () => api().call('volume.resize', { params, body: { size: 128 * mebibyte } }),
    check: async () => (await find())[0]?.size === 128 * mebibyte,
  })
  await interrupter.run(victim, {
    ...{ name: 'volume delete', at: defaultPeer, done: ['not_found'] },
    send: () => api().call('volume.delete', { params, query: { purge: true } }),
    check: async () => (await find()).length === 0,
  })
  await net.waitHealthy(limitMs)
  await until('no space is leaked', async () => (await usedBytes()) <= usedBefore + slackBytes)
}

async function testPeerCommands(victim: Victim): Promise<void> {
  const peer = await net.addPeer(`p${++newest}`)
  const { name } = peer
  const { token } = await retry(limitMs, () =>
    api().call('cluster.token', { body: { ttl_ms: 600_000 } }),
  )
  await interrupter.run(victim, {
    ...{ name: 'cluster join', at: name, done: ['exists'] },
    send: () => peer.api.call('cluster.join', { body: { token, witness: false } }),
    check: async () => {
      const found = (await api().call('peer.list')).filter(one => one.name === name)
      return found.length === 1 && found[0]!.state === 'up'
    },
  })
  await interrupter.run(victim, diskAdd(peer))
  await net.waitHealthy(limitMs)
  const [disk] = await disksOf(name)
  await interrupter.run(victim, {
    ...{ name: 'disk remove', at: name, done: ['not_found'] },
    send: () => peer.api.call('disk.remove', { params: { id: disk!.id }, query: { force: true } }),
    check: async () => (await disksOf(name)).length === 0,
  })
  rmSync(diskPath(peer))
  const again = diskAdd(peer)
  await again.send()
  await until('it has a disk again', again.check)
  await interrupter.run(victim, {
    ...{ name: 'peer remove', at: defaultPeer, done: ['not_found'] },
    send: () => api().call('peer.remove', { params: { name }, query: { force: true } }),
    check: async () => {
      const found = await api().call('peer.list')
      return found.length === 3 && (await api().call('disk.list')).length === 3
    },
  })
  await net.dropPeer(name)
  await net.waitHealthy(limitMs)
}

function diskAdd(peer: NetPeer): Stage {
  const body = { path: diskPath(peer), size: 512 * mebibyte, class: null, wipe: false } as const
  return {
    ...{ name: 'disk add', at: peer.name, done: ['exists'] },
    send: () => peer.api.call('disk.add', { body }),
    check: async () => {
      const found = await peer.api.call('disk.list')
      const own = found.filter(one => one.peer === peer.name)
      return own.length === 1 && own[0]!.state === 'in' && own[0]!.stats !== null
    },
  }
}

/** Interrupts `cluster init`, and then repeats it, or tries to join the main cluster instead. */
async function testClusterInit(victim: Victim, triesJoin: boolean): Promise<void> {
  const peer = await net.addPeer(`p${++newest}`)
  const { name } = peer
  await interrupter.interrupt(victim, {
    ...{ name: 'cluster init', at: name, done: ['exists'], check: async () => true },
    send: () => peer.api.call('cluster.init', { body: { name: 'own' } }),
  })
  const { token } = await retry(limitMs, () =>
    api().call('cluster.token', { body: { ttl_ms: 600_000 } }),
  )
  const join = () => peer.api.call('cluster.join', { body: { token, witness: false } })
  const init = () => peer.api.call('cluster.init', { body: { name: 'own' } })
  const result = await interrupter.repeat(triesJoin ? join : init, ['exists'])
  const shown = await retry(limitMs, () => peer.api.call('cluster.show'))
  assert.is(shown.name, triesJoin && result === 'ok' ? 'net' : 'own')
  if (shown.name === 'net') {
    const input = { params: { name }, query: { force: true } } as const
    await retry(limitMs, () => api().call('peer.remove', input))
    await until('the peer is removed', async () => (await api().call('peer.list')).length === 3)
  } else {
    assert.is(shown.peers, 1)
    await retry(limitMs, () => peer.api.call('cluster.token', { body: { ttl_ms: 60_000 } }))
  }
  await net.dropPeer(name)
}

async function disksOf(name: string) {
  const all = await retry(limitMs, () => api().call('disk.list'))
  return all.filter(disk => disk.peer === name)
}

function diskPath(peer: NetPeer): string {
  return `${peerPaths(peer.dir).diskDir}/disk1`
}

async function usedBytes(): Promise<number> {
  let sum = 0
  for (const name of ['p1', 'p2', 'p3']) {
    const disks = await retry(limitMs, () => api(name).call('disk.list'))
    sum += disks.find(disk => disk.peer === name)!.stats!.used_bytes!
  }
  return sum
}

async function writeTo(volume: string, mebibytes: number): Promise<void> {
  const body = { volume, kind: 'nbd' } as const
  const { id, uri } = await retry(limitMs, () => api().call('export.create', { body }))
  const result = await tool('qemu-io', '-f', 'raw', '-c', `write -P 7 0 ${mebibytes}M`, uri)
  if (/error/.test(result)) throw new ShoalError('io', result)
  const input = { params: { id }, query: { force: true } }
  await retry(limitMs, () => api().call('export.delete', input))
}

test.run()
