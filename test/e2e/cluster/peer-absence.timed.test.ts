// A peer is absent for longer than `rebuild_after`, with and without maintenance mode. The test
// also checks the predictions of `peer ok-to-stop` and `disk safe-to-remove`.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { openClient } from '../../helpers/clients/qemu-io.ts'
import { fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { membersByDisk, RebalancingCluster } from '../../helpers/cluster/rebalancing-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Check {
  code: number | null
  reasons: string
}

const limitMs = 120_000
const rebuildAfterMs = 6_000
const kept = ['--size=32M', '--bs=256k', '--iodepth=4']

const test = suite('absence')
const demo = new RebalancingCluster()
before(test, async () => {
  await demo.up('--peers', '4')
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', `${rebuildAfterMs}ms`)
  await fio({ uri: demo.uri, rw: 'write', more: [...kept, '--do_verify=0'] })
  await demo.waitHealthy(limitMs)
})
test.after(() => demo.down())

test('maintenance mode postpones the rebuild for the announced duration', async () => {
  const disk = await demo.diskOf('p4')
  const before = membersByDisk(await demo.map()).get(disk)!
  assert.ok(before > 0)
  const on = await demo.json<{ maintenance_until: string | null }>(
    ...(['p1', 'peer', 'maintenance', 'p4', 'on', '--for', '25s'] as const),
  )
  const until = Date.parse(on.maintenance_until!)
  await demo.act('stop', 'p4')
  await sleep(2 * rebuildAfterMs)
  const then = membersByDisk(await demo.map()).get(disk)
  assert.ok(Date.now() < until, 'the machine is too slow for this test')
  assert.is(then, before, 'its replicas have not moved')
  const status = await demo.status()
  assert.ok(status.reasons.some(reason => reason.code === 'degraded'))
  await waitUntilEmpty(disk)
  assert.ok(Date.now() > until, 'the rebuild waited for the end of the maintenance')
  await demo.settle(limitMs, 2)
  await restartAndRebalance('p4', disk)
})

test('the replicas of a long-absent peer are rebuilt, and it is reused on its return', async () => {
  const disk = await demo.diskOf('p4')
  await demo.act('kill', 'p4')
  const startedAt = Date.now()
  await waitUntilEmpty(disk)
  const gone = Date.now() - startedAt
  assert.ok(gone >= rebuildAfterMs, `${gone} ms`)
  const map = await demo.settle(limitMs, 2)
  assert.is(membersByDisk(map).get(disk), 0)
  console.log(`      marked out after ${gone} ms, rebuilt after ${Date.now() - startedAt} ms`)
  const check = await safeToRemove(disk)
  assert.is(check.code, 0, check.reasons)
  await fio({ uri: demo.uri, rw: 'read', more: kept })
  await restartAndRebalance('p4', disk)
})

test('ending maintenance mode lets the rebuild start', async () => {
  const disk = await demo.diskOf('p4')
  await demo.json('p1', 'peer', 'maintenance', 'p4', 'on', '--for', '1h')
  await demo.act('kill', 'p4')
  await sleep(2 * rebuildAfterMs)
  assert.ok(membersByDisk(await demo.map()).get(disk)! > 0)
  await demo.json('p1', 'peer', 'maintenance', 'p4', 'off')
  await waitUntilEmpty(disk)
  await demo.settle(limitMs, 2)
  await restartAndRebalance('p4', disk)
})

test('ok-to-stop and safe-to-remove predict the outcome correctly', async () => {
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', '1h')
  assert.match(
    (await okToStop('p1')).reasons,
    'volumes attached on it would become unavailable: demo',
  )
  assert.is((await okToStop('p3')).code, 0)
  const [third, fourth] = [await demo.diskOf('p3'), await demo.diskOf('p4')]
  const busy = await safeToRemove(third)
  assert.is(busy.code, 5)
  assert.match(busy.reasons, 'move them first')
  const client = await openClient(demo.uri)
  await demo.act('stop', 'p3')
  assert.ok(await client.write(0, 1), 'writes continue, as predicted')
  await demo.waitFor('p3 is out', status => status.health === 'warn', limitMs)
  const second = await okToStop('p4')
  assert.is(second.code, 5)
  assert.match(second.reasons, /the quorum would be lost|which blocks (reads and )?writes/)
  assert.match((await safeToRemove(fourth)).reasons, /no other disk can take|move them/)
  await demo.act('stop', 'p4')
  const waiting = writeAll(client)
  const first = await Promise.race([waiting, sleep(5_000).then(() => 'waits')])
  assert.is(first, 'waits', 'writes block, as predicted')
  await demo.act('start', 'p4')
  assert.is(await waiting, true)
  client.close()
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
  const reads = sampleBlocks.flatMap(block => ['-c', `read -P 9 ${block * 4096} 4k`])
  await tool('qemu-io', '-r', '-f', 'raw', ...reads, demo.uri)
})

test('a disk with the last replicas is never reported as safe to remove', async () => {
  const last = await demo.diskOf('p1')
  for (const name of ['p3', 'p4']) await demo.act('kill', name)
  await demo.waitFor('a health warning', status => status.health !== 'ok', limitMs)
  await until('safe-to-remove objects', async () => {
    const { reasons } = await safeToRemove(last)
    return reasons !== ''
  })
  const refused = await demo.shoal('p1', 'disk', 'remove', `${last}`, '--confirm', `${last}`)
  assert.is.not(refused.code, 0)
  for (const name of ['p3', 'p4']) await demo.act('start', name)
  await demo.waitHealthy(limitMs)
  await fio({ uri: demo.uri, rw: 'read', more: ['--offset=16M', '--size=16M', '--bs=256k'] })
})

/** Every 16th block of the first 16 MiB. */
const sampleBlocks = Array.from({ length: 256 }, (_, index) => index * 16)

async function writeAll(client: Awaited<ReturnType<typeof openClient>>): Promise<boolean> {
  for (const block of sampleBlocks) if (!(await client.write(block * 4096, 9))) return false
  return true
}

async function waitUntilEmpty(disk: number): Promise<void> {
  await until('its replicas are rebuilt elsewhere', async () => {
    const counts = membersByDisk(await demo.map())
    return counts.get(disk) === 0
  })
}

async function restartAndRebalance(name: string, disk: number): Promise<void> {
  await demo.act('start', name)
  await until('it has its share again', async () => {
    return membersByDisk(await demo.map()).get(disk)! > 0
  })
  await demo.settle(limitMs, 2)
  await demo.waitHealthy(limitMs)
}

async function okToStop(name: string): Promise<Check> {
  return runCheck('peer', 'ok-to-stop', name)
}

async function safeToRemove(disk: number): Promise<Check> {
  return runCheck('disk', 'safe-to-remove', `${disk}`)
}

async function runCheck(...args: string[]): Promise<Check> {
  const { code, stdout } = await demo.shoal('p1', ...args, '--json')
  return { code, reasons: JSON.parse(stdout).reasons.join('; ') }
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + limitMs
  while (!(await isTrue())) {
    if (Date.now() > end) throw new Error(`timed out after ${limitMs} ms waiting until ${what}`)
    await sleep(300)
  }
}

test.run()
