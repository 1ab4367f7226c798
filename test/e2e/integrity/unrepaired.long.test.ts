// Tests that the warning about unrepaired blocks ends once they are repaired, whichever kind of scrub
// has found them and whichever has repaired them.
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

before(test, async () => {
  await demo.up('--disk-size', '128MiB')
})
test.after(() => demo.down())

test('a repair by a scrub of the volume also ends the warning about the disk', async () => {
  await createPolicy(api(), 'pair', { copies: 2, min_in_sync: 2, pg_count: 1 })
  await createVolume(api(), 'v', 2 ** 20, 'pair')
  const { id, uri } = await api().call('export.create', { body: { volume: 'v', kind: 'nbd' } })
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5e 0 64k', uri)
  await api().call('export.delete', { params: { id }, query: { force: true } })
  await demo.waitForFold()
  const disks = await api().call('disk.list')
  const holders = disks.filter(disk => cellsOf(disk.path, 0x5e).length > 0)
  const [bad, good] = holders.sort((a, b) => a.peer.localeCompare(b.peer))
  flipAt(bad!.path, cellsOf(bad!.path, 0x5e).slice(0, 2))
  await demo.act('stop', good!.peer)
  const { bad: found, postponed } = await demo.checkDisk(bad!.peer)
  assert.equal([found, postponed], [2, 2])
  await demo.waitFor('the warning', status => findings(status).length === 1)
  await demo.act('start', good!.peer)
  await demo.waitFor('the resync', status => status.volumes.degraded === 0)
  // The peer stayed in sync, so nothing shows when the other member has reconnected to its disk.
  await until('a scrub that repairs the blocks', async () => {
    const { disks } = await demo.json<Reply<'volume.scrub'>>('p1', 'volume', 'scrub', 'v', '--wait')
    return disks.every(disk => disk.result?.postponed === 0)
  })
  await demo.waitFor('the end of the warning', status => findings(status).length === 0)
})

test.run()
