// A copy of a running peer is refused, and takes the peer's place only once the original has stopped
// (docs/internals/protocol.md, rule 35).
import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findMembership } from '../../../src/cli/first-membership.ts'
import { requireDemo } from '../../../src/clients/demo/demo-file.ts'
import { apiOf, startPeer, stopPeer } from '../../../src/clients/demo/peer-process.ts'
import type { DemoPeer } from '../../../src/clients/demo/plan.ts'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { moveHead } from '../../helpers/cluster/replica-contents.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('cloned peer')
const demo = new DemoCluster()
let clone: DemoPeer
before(test, async () => {
  await demo.up('--disk-size', '128MiB')
  await moveHead(demo, 'p3')
})
test.after(() => demo.down())

test('the clone is refused, and the original keeps its export, disk and vote', async () => {
  await qemuIo('write -P 0xaa 0 8M')
  await demo.waitForFold()
  const dir = join(demo.dir, 'clone')
  await tool('cp', '-a', demo.peer('p3').dir, dir)
  rmSync(peerPaths(dir).run, { recursive: true })
  // The clone gets new ports in place of a new address.
  rmSync(peerPaths(dir).config)
  await qemuIo('write -P 0xbb 0 8M')
  clone = await demo.startNonMember('p3', 'clone')

  const original = `127.0.0.1:${requireDemo(demo.dir).peers[2]!.data_port}`
  const finding = await poll(hangGuardMs, 100, async () => {
    const status = await apiOf(clone)
      .call('status.show')
      .catch(() => undefined)
    return status?.reasons.find(reason => reason.code === 'peer_cloned')
  })
  assert.match(finding?.message ?? '', `127.0.0.1:${clone.data_port} is a clone of p3`)
  assert.match(finding!.message, `running at ${original}`)
  assert.match(readFileSync(peerPaths(dir).dataLog, 'utf8'), original)
  await demo.waitForEvent('peer_cloned', 'p3')
  const { stdout } = await demo.shoal('p3', 'event', 'list', '--json')
  assert.match(stdout, `a clone of p3 at 127.0.0.1 was refused; p3 is running at ${original}`)

  await qemuIo('read -P 0xbb 0 8M', 'write -P 0xcc 0 8M')
  await demo.waitHealthy()
})

test('"cluster join" on the clone names the original, even with --if-absent', async () => {
  for (const ifAbsent of [false, true]) {
    const flags = { 'no-prompt': true, 'if-absent': ifAbsent }
    const outcome = await findMembership(apiOf(clone), flags).then(() => 'accepted', String)
    assert.match(outcome, 'is a clone of p3')
  }
})

test('after the original has stopped, a restarted clone moves the peer to its address', async () => {
  await demo.act('kill', 'p3')
  await stopPeer(clone)
  await startPeer(clone)
  const hasMoved = async () => {
    const { stdout } = await demo.shoal('p1', 'peer', 'show', 'p3', '--json')
    return stdout.includes(`127.0.0.1:${clone.data_port}`) || undefined
  }
  assert.ok(await poll(hangGuardMs, 500, hasMoved))
  await demo.waitFor('p3 is back', ({ peers, volumes }) => {
    return volumes.degraded === 0 && peers.every(peer => peer.state !== 'down')
  })
})

const qemuIo = (...commands: string[]) =>
  tool('qemu-io', '-f', 'raw', ...commands.flatMap(command => ['-c', command]), demo.uri)

test.run()
