// Voters return after `cluster recover` has continued without them. They must follow the survivor,
// even if they would never contact it themselves, and writes that they served in the meantime must
// not leave replicas that differ.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Cluster {
  leader: string | null
  incarnation: number
}

const limitMs = 120_000
const test = suite('return of lost voters')
let demo = new DemoCluster()
test.after.each(() => demo.down())

test('a former sole voter follows the survivor', async () => {
  demo = new DemoCluster()
  await demo.up('--peers', '2')
  await qemuIo(demo.uri, 'write -P 0x11 0 8M')
  await demo.json('p1', 'export', 'delete', '1')
  await demo.act('kill', 'p1')
  await recoverAt('p2')
  const uri = await moveExport('p2')
  await qemuIo(uri, 'write -P 0x22 0 1M')
  await demo.act('start', 'p1')
  await waitUntilFollowing('p1')
  await demo.waitHealthy(limitMs)
  await verifyAtEach(['p1', 'p2'], ['read -P 0x22 0 1M', 'read -P 0x11 1M 7M'])
})

test('a majority that served without the survivor steps down, and its disks must be wiped', async () => {
  demo = new DemoCluster()
  await demo.up()
  await until('three voters', async () => (await show('p1', 'may_fail')) === 1)
  await qemuIo(demo.uri, 'write -P 0x11 0 8M')
  await demo.json('p1', 'export', 'delete', '1')
  for (const name of ['p1', 'p2']) await demo.act('kill', name)
  await recoverAt('p3')
  await demo.json('p3', 'policy', 'set', 'default', '--min-in-sync', '1', '--confirm', 'default')
  // Write to two PGs, which evicts their unreachable members.
  await qemuIo(await moveExport('p3'), 'write -P 0x33 0 1M', 'write -P 0x33 4M 1M')
  await demo.act('kill', 'p3')
  for (const name of ['p1', 'p2']) await demo.act('start', name)
  await until('the old majority has a leader', async () => (await show('p1', 'leader')) !== null)
  assert.is(await show('p1', 'incarnation'), 1)
  await qemuIo(await moveExport('p1'), 'write -P 0x99 2M 1M', 'write -P 0x99 6M 1M')
  // Let the writes settle, so that they no longer look like interrupted ones.
  await sleep(4_000)
  await demo.act('start', 'p3')
  for (const name of ['p1', 'p2']) await waitUntilFollowing(name)
  for (const name of ['p1', 'p2']) await wipeNewerDisk(name)
  await demo.waitHealthy(limitMs)
  const expected = ['read -P 0x33 0 1M', 'read -P 0x11 1M 3M', 'read -P 0x33 4M 1M']
  await verifyAtEach(['p1', 'p2', 'p3'], [...expected, 'read -P 0x11 5M 3M'])
})

test('recovery uses the newest replicas, even if the survivor did not know of them', async () => {
  demo = new DemoCluster()
  await demo.up()
  await until('three voters', async () => (await show('p1', 'may_fail')) === 1)
  await qemuIo(demo.uri, 'write -P 0x11 0 8M')
  await demo.act('kill', 'p3')
  await qemuIo(demo.uri, 'write -P 0x22 0 1M', 'write -P 0x22 4M 1M')
  await demo.json('p1', 'export', 'delete', '1')
  for (const name of ['p1', 'p2']) await demo.act('kill', name)
  for (const file of ['log', 'state']) rmSync(join(demo.peer('p2').dir, 'meta', file))
  for (const name of ['p2', 'p3']) await demo.act('start', name)
  await recoverAt('p3')
  const expected = ['read -P 0x22 0 1M', 'read -P 0x11 1M 3M', 'read -P 0x22 4M 1M']
  await verifyAtEach(['p3', 'p2'], [...expected, 'read -P 0x11 5M 3M'])
})

test('voters that were removed in the meantime serve nothing', async () => {
  demo = new DemoCluster()
  await demo.up()
  await until('three voters', async () => (await show('p1', 'may_fail')) === 1)
  await qemuIo(demo.uri, 'write -P 0x11 0 8M')
  await demo.json('p1', 'export', 'delete', '1')
  for (const name of ['p1', 'p2']) await demo.act('kill', name)
  await recoverAt('p3')
  await demo.json('p3', 'policy', 'set', 'default', '--min-in-sync', '1', '--confirm', 'default')
  await qemuIo(await moveExport('p3'), 'write -P 0x33 0 1M')
  for (const name of ['p1', 'p2']) await removePeer('p3', name)
  for (const name of ['p1', 'p2']) await demo.act('start', name)
  for (const name of ['p1', 'p2']) await waitForRemovalReport(name)
  await demo.act('kill', 'p3')
  for (const name of ['p1', 'p2']) await demo.act('stop', name)
  for (const name of ['p1', 'p2']) await demo.act('start', name)
  // Wait long enough for an election between them.
  await sleep(10_000)
  for (const name of ['p1', 'p2']) {
    await waitForRemovalReport(name)
    assert.is(await show(name, 'leader'), null)
    const tried = await demo.shoal(name, 'export', 'create', 'demo', '--nbd', '--json')
    assert.is.not(tried.code, 0)
  }
})

/** Follows docs/operating/disaster-recovery.md, "A disk returns with a newer state". */
async function wipeNewerDisk(peer: string): Promise<void> {
  const disks = await apiOf(demo.peer(peer).server).call('disk.list')
  const { id, path } = disks.find(disk => disk.peer === peer)!
  await until(`disk ${id} is known to be newer`, async () => {
    const { stdout } = await demo.shoal(peer, 'disk', 'show', `${id}`)
    return stdout.includes('than the recovered cluster')
  })
  await demo.json(peer, ...`disk remove ${id} --force --allow-degraded --confirm ${id}`.split(' '))
  await until(`disk ${id} is added again`, async () => {
    const { code } = await demo.shoal(peer, 'disk', 'add', path, '--wipe', '--confirm', path)
    return code === 0
  })
}

async function removePeer(at: string, peer: string): Promise<void> {
  await demo.json(at, 'peer', 'remove', peer, '--allow-degraded', '--confirm', peer)
  await until(`${peer} is removed`, async () => {
    const { peers } = await demo.status(at)
    return peers.every(one => one.name !== peer)
  })
}

function waitForRemovalReport(peer: string): Promise<void> {
  return until(`${peer} reports its removal`, async () => {
    const result = await demo.shoal(peer, 'status', '--json')
    return result.code === 0 && result.stdout.includes('not_a_member')
  })
}

async function recoverAt(peer: string): Promise<void> {
  const { code } = await demo.shoal(peer, 'status')
  assert.is(code, 0)
  await until('there is no leader', async () => (await show(peer, 'leader')) === null)
  await demo.json(peer, 'cluster', 'recover', '--confirm', 'demo')
  await until('the survivor leads', async () => (await show(peer, 'leader')) === peer)
  await demo.waitForInventory(peer)
}

function waitUntilFollowing(peer: string): Promise<void> {
  return until(`${peer} follows`, async () => (await show(peer, 'incarnation')) === 2)
}

/** Verifies the data at each peer, whose head prefers its local replica. */
async function verifyAtEach(peers: string[], reads: string[]): Promise<void> {
  for (const peer of peers) await qemuIo(await moveExport(peer), ...reads)
}

async function show(peer: string, key: keyof Cluster | 'may_fail'): Promise<unknown> {
  const { code, stdout } = await demo.shoal(peer, 'cluster', 'show', '--json')
  return code === 0 ? JSON.parse(stdout)[key] : undefined
}

/** Deletes the exports at all other peers, exports the volume at `peer`, and returns the URI. */
async function moveExport(peer: string): Promise<string> {
  for (const { name } of demo.peers) {
    const listed = await demo.shoal(name, 'export', 'list', '--json')
    if (listed.code !== 0) continue
    const own = (JSON.parse(listed.stdout) as { id: number; peer: string }[]).filter(
      one => one.peer === name && name !== peer,
    )
    for (const { id } of own) await demo.shoal(name, 'export', 'delete', String(id), '--force')
  }
  let uri = ''
  await until(`${peer} exports it`, async () => {
    const result = await demo.shoal(peer, 'export', 'create', 'demo', '--nbd', '--json')
    if (result.code === 0) uri = (JSON.parse(result.stdout) as { uri: string }).uri
    return result.code === 0
  })
  return uri
}

async function qemuIo(uri: string, ...commands: string[]): Promise<void> {
  const args = commands.flatMap(command => ['-c', command])
  const output = await tool('qemu-io', '-f', 'raw', ...args, uri)
  assert.not.match(output, /verification failed|error/)
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + limitMs
  while (!(await isTrue())) {
    if (Date.now() > end) throw new Error(`timed out after ${limitMs} ms waiting until ${what}`)
    await sleep(300)
  }
}

test.run()
