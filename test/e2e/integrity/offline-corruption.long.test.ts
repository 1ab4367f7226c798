// Corrupts the disks of stopped peers. After the restart, a disk check, a background scrub or a
// rebuild must restore their data from the other replicas.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import type { ScrubResult } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { ScrubbedCluster } from '../../helpers/cluster/scrubbed-cluster.ts'
import { cellsOf, corruptRoots, flipAt, flipBits } from '../../helpers/faults/disk-corruption.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('offline corruption')
const demo = new ScrubbedCluster()

before(test, async () => {
  await demo.up()
  await demo.fill()
})
test.after(() => demo.down())

test('a disk check repairs corruption that occurred while the peer was down', async () => {
  const { path } = await demo.diskOf('p3')
  await demo.act('kill', 'p3')
  await demo.waitFor('a warning', status => status.health === 'warn')
  flipBits(path, 100, 2)
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const check = await demo.checkDisk('p3')
  assert.equal([check.lost, check.postponed], [0, 0])
  assert.is(check.repaired, check.bad)
  await demo.waitForFold()
  const again = await demo.checkDisk('p3')
  assert.equal([again.bad, again.metadata], [0, 0])
  await demo.readBack()
})

/** Waits until the cluster state on `peer` has the result of a background scrub of `disk`. */
async function backgroundResult(peer: string, disk: number): Promise<ScrubResult | undefined> {
  const socketPath = peerPaths(demo.peer(peer).dir).dataSocket
  const init = { socketPath, clock: systemClock, onEvent: () => {}, onClose: () => {} }
  const { client } = await DataClient.connect(init)
  return poll(hangGuardMs, 200, async () => {
    const state = await client.request('state.get', {})
    const results = 'disk_checks' in state ? state.disk_checks : []
    return results.find(one => one.scrub === 0 && one.disk === disk)?.result
  }).finally(() => client.close())
}

test('a background scrub runs when it is due', async () => {
  const { id, path } = await demo.diskOf('p2')
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 32M 256k', demo.uri)
  await demo.waitForFold('p2')
  await demo.act('stop', 'p2')
  flipAt(path, cellsOf(path, 0x5a))
  const plan = join(demo.peer('p2').dir, 'scrubs.json')
  writeFileSync(plan, readFileSync(plan, 'utf8').replace(/("next_at_ms": *)\d+/, '$11'))
  await demo.act('start', 'p2')
  const done = await backgroundResult('p1', id)
  assert.ok(done, 'no scrub')
  assert.equal([done.bad, done.repaired + done.postponed], [64, 64], JSON.stringify(done))
  // Just after a start, other peers may be unreachable. Postponed repairs are retried in an hour.
  const hours = done.postponed === 0 ? 7 * 24 : 1
  const { disks } = JSON.parse(readFileSync(plan, 'utf8')) as { disks: { next_at_ms: number }[] }
  assert.is(
    Math.round((disks[0]!.next_at_ms - Date.now()) / 3_600_000),
    hours,
    JSON.stringify(done),
  )
  if (done.postponed > 0) {
    const { reasons } = await demo.status()
    assert.ok(reasons.some(reason => reason.code === 'blocks_unrepaired'))
    await poll(
      hangGuardMs,
      200,
      async () => (await demo.checkDisk('p2')).postponed === 0 || undefined,
    )
  }
  await demo.waitHealthy()
  await tool('qemu-io', '-f', 'raw', '-c', 'discard 32M 256k', demo.uri)
  await demo.readBack()
})

test('a background scrub that is cancelled is due again in a week', async () => {
  const task = `scrub-disk-${(await demo.diskOf('p3')).id}`
  const plan = join(demo.peer('p3').dir, 'scrubs.json')
  const daysUntilDue = () =>
    Math.round(
      (JSON.parse(readFileSync(plan, 'utf8')).disks[0].next_at_ms - Date.now()) / 86_400_000,
    )
  const untilMessage = async (text: string) => {
    const hasText = async () =>
      (await demo.json<{ message: string }>('p3', 'task', 'show', task)).message.includes(text)
    assert.ok(await poll(hangGuardMs, 200, async () => (await hasText()) || undefined), text)
  }
  await demo.json('p3', 'task', 'pause', task)
  await demo.act('stop', 'p3')
  writeFileSync(plan, readFileSync(plan, 'utf8').replace(/("next_at_ms": *)\d+/, '$11'))
  await demo.act('start', 'p3')
  await untilMessage('background scrub')
  await demo.json('p3', 'task', 'cancel', task)
  await untilMessage('no scrub is running')
  assert.ok(await poll(hangGuardMs, 200, async () => daysUntilDue() === 7 || undefined))
  await demo.json('p3', 'task', 'resume', task)
  await demo.waitHealthy()
})

test('a store with corrupt metadata is rebuilt from the other replicas', async () => {
  const { path } = await demo.diskOf('p3')
  await demo.act('kill', 'p3')
  corruptRoots(path)
  await demo.waitFor('a warning', status => status.health === 'warn')
  await demo.act('start', 'p3')
  await demo.waitForEvent('store_rebuilt')
  await demo.waitHealthy()
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  await demo.waitForFold()
  const check = await demo.checkDisk('p3')
  assert.ok(check.blocks >= 24 * 256, `only ${check.blocks} blocks were rebuilt`)
  assert.equal([check.bad, check.metadata], [0, 0])
  // The rebuilt store is trusted from now on, so the next start does not rebuild it again.
  await demo.act('kill', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  const later = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  const marks = (list: { code: string }[]) => list.filter(one => one.code === 'store_unfit').length
  assert.is(marks(later), marks(events))
  await demo.readBack()
})

test.run()
