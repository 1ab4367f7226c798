// The operator lets both of two voters continue alone, and then follows the status back to one cluster
// (docs/operating/two-servers.md#two-servers).
import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, exportAt, retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { NetCommands } from '../../helpers/cluster/net-commands.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

const volumeBytes = 2 ** 22

requireRoot('a network namespace for each peer')
const test = suite('both voters continue alone')
const net = new NetCluster({ peers: 2, groups: 4, diskBytes: 96 * 2 ** 20 })
const shoal = new NetCommands(net)
const api = (name: string) => net.peer(name).api
const continueAlone = (name: string) =>
  retry(hangGuardMs, () => api(name).call('cluster.continue_alone'))

before(test, () => net.up())
test.after(() => net.down())

test('a peer that has continued alone and died finds the split when it starts, and stops', async () => {
  await shoal.succeed('p1', 'cluster tie-breaker operator')
  await createVolume(api('p1'), 'v', volumeBytes)
  const { uri } = await exportAt(api('p1'), 'v', { limitMs: hangGuardMs })
  const load = new ReconnectingLoad(uri, volumeBytes, 1)
  await load.waitForProgress()
  net.cutBoth('p1', 'p2')
  await continueAlone('p2')
  await exportAt(api('p2'), 'v', { limitMs: hangGuardMs })
  await net.kill('p2')
  await continueAlone('p1')
  net.heal()
  await net.start('p2')
  await shoal.untilStatus('p1', /continued_twice.*p2 has stopped/)
  await shoal.untilStatus('p2', /continued_twice.*this side is the earlier one/)
  await load.waitForProgress()
  await load.stop()
  assert.is((await api('p1').call('cluster.show')).leader, 'p1')
  assert.is((await api('p2').call('cluster.show')).leader, null)
})

test('the disk of the side that is given up is not adopted', async () => {
  const disk = join(net.dir, 'moved')
  copyFileSync(join(peerPaths(net.peer('p2').dir).diskDir, 'disk1'), disk)
  const refused = await shoal.run('p1', `disk add ${disk} --existing --confirm p2`)
  assert.is.not(refused.code, 0)
  assert.match(refused.stderr, 'has writes that this cluster does not know')
})

test('after a recovery, the other peer follows, and its disk is closed until it is wiped', async () => {
  await shoal.succeed('p1', 'cluster recover --confirm net')
  await until('the disk of p2 is closed', async () =>
    (await shoal.run('p2', 'disk show 2')).stdout.includes('on the other side of a split'),
  )
  const disk = join(peerPaths(net.peer('p2').dir).diskDir, 'disk1')
  await until('the disk is removed', async () => {
    await shoal.run('p1', 'disk remove 2 --force --allow-degraded --confirm 2')
    return (await api('p2').call('disk.list')).length === 1
  })
  await shoal.succeed('p2', `disk add ${disk} --wipe --confirm ${disk}`)
  await net.waitHealthy(hangGuardMs)
  await shoal.untilTieBreakerReady('p2')
})

test.run()
