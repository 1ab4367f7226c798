// Tests that blocks whose repair has failed are repaired once the other replica is back, and that the
// warning about them then ends.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { ScrubbedCluster } from '../../helpers/cluster/scrubbed-cluster.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'
import { until } from '../../helpers/until.ts'

const test = suite('unrepaired blocks')
const demo = new ScrubbedCluster()
const api = () => apiOf(demo.peer('p1').server)
const findings = ({ reasons }: StatusResult) =>
  reasons.filter(one => one.code === 'blocks_unrepaired')

/**
 * Fills a new volume with the byte `pattern`, corrupts two blocks of one replica, stops the peer of the
 * other one, and waits for the warning. Returns the names of both peers.
 */
async function leaveUnrepaired(volume: string, pattern: number) {
  await createVolume(api(), volume, 2 ** 20, 'pair')
  const { id, uri } = await api().call('export.create', { body: { volume, kind: 'nbd' } })
  await tool('qemu-io', '-f', 'raw', '-c', `write -P ${pattern} 0 64k`, uri)
  await api().call('export.delete', { params: { id }, query: { force: true } })
  await demo.waitForFold()
  const disks = await api().call('disk.list')
  const holders = disks.filter(disk => cellsOf(disk.path, pattern).length > 0)
  const [bad, good] = holders.sort((a, b) => a.peer.localeCompare(b.peer))
  flipAt(bad!.path, cellsOf(bad!.path, pattern).slice(0, 2))
  await demo.act('stop', good!.peer)
  const { bad: found, postponed } = await demo.checkDisk(bad!.peer)
  assert.equal([found, postponed], [2, 2])
  await demo.waitFor('the warning', status => findings(status).length === 1)
  return { bad: bad!.peer, good: good!.peer }
}

/** Waits until the cluster is healthy, and verifies that no corrupt block is left on `peer`. */
async function assertRepaired(peer: string): Promise<void> {
  await demo.waitFor('the end of the warning', status => findings(status).length === 0)
  await demo.waitHealthy()
  assert.is((await demo.checkDisk(peer)).bad, 0)
}

before(test, async () => {
  await demo.up('--disk-size', '128MiB')
  await createPolicy(api(), 'pair', { copies: 2, min_in_sync: 2, pg_count: 1 })
})
test.after(() => demo.down())

test('the return of the other replica repairs the blocks without a scrub', async () => {
  const { bad, good } = await leaveUnrepaired('returning', 0x5d)
  await demo.act('start', good)
  await assertRepaired(bad)
})

test('a repair by a scrub of the volume also ends the warning about the disk', async () => {
  const { bad, good } = await leaveUnrepaired('v', 0x5e)
  // A restart makes the store forget the blocks, so it does not retry them by itself.
  await demo.act('stop', bad)
  await demo.act('start', bad)
  await demo.act('start', good)
  await demo.waitFor('the resync', status => status.volumes.degraded === 0)
  // Nothing shows when the other member has reconnected to the disk.
  await until('a scrub that repairs the blocks', async () => {
    const { disks } = await demo.json<Reply<'volume.scrub'>>('p1', 'volume', 'scrub', 'v', '--wait')
    return disks.every(disk => disk.result?.postponed === 0)
  })
  await assertRepaired(bad)
})

test.run()
