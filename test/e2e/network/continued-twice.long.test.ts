// The operator lets both of two voters continue alone, and then follows the status back to one cluster
// (docs/operating/two-servers.md).
import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, exportAt, retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const volumeBytes = 2 ** 22
/** It exceeds the interval at which an only voter looks for another. */
const watchMs = 5_000

requireRoot('a network namespace for each peer')
const test = suite('both voters continue alone')
const net = new NetCluster({ peers: 2, groups: 4, diskBytes: 96 * 2 ** 20 })
const api = (name: string) => net.peer(name).api

before(test, () => net.up())
test.after(() => net.down())

function shoal(name: string, line: string) {
  const env = { SHOAL_SERVER: `unix:${peerPaths(net.peer(name).dir).apiSocket}` }
  return runShoal(line.split(' '), { env })
}

async function succeed(name: string, line: string): Promise<void> {
  const { code, stderr } = await shoal(name, line)
  assert.is(code, 0, stderr)
}

function untilStatus(text: RegExp): Promise<void> {
  return until(`${text}`, async () =>
    text.test(JSON.stringify(await api('p1').call('status.show'))),
  )
}

test('the disk of the peer that is given up is refused until it is wiped', async () => {
  await succeed('p1', 'cluster tie-breaker operator')
  await createVolume(api('p1'), 'v', volumeBytes)
  const { uri } = await exportAt(api('p1'), 'v', { limitMs: hangGuardMs })
  const load = new ReconnectingLoad(uri, volumeBytes, 1)
  await load.waitForProgress()
  net.cutBoth('p1', 'p2')
  for (const name of net.names)
    await retry(hangGuardMs, () => api(name).call('cluster.continue_alone'))
  await exportAt(api('p2'), 'v', { limitMs: hangGuardMs })
  await load.waitForProgress()
  net.heal()
  await untilStatus(/both this peer and p2 have continued alone/)
  await sleep(watchMs)

  await net.stop('p2')
  await untilStatus(/p2 has continued alone too, and cannot rejoin/)
  const disk = join(net.dir, 'moved')
  copyFileSync(join(peerPaths(net.peer('p2').dir).diskDir, 'disk1'), disk)
  await net.join(await net.addPeer('p3'))
  const refused = await shoal('p3', `disk add ${disk} --existing --confirm p2`)
  assert.match(refused.stderr, 'has writes that this cluster does not know')

  await succeed('p1', 'peer remove p2 --allow-degraded --confirm p2')
  await until('p2 is gone', async () => (await api('p3').call('peer.list')).length === 2)
  assert.is.not((await shoal('p3', `disk add ${disk} --existing --confirm p2`)).code, 0)
  await succeed('p3', `disk add ${disk} --wipe --confirm ${disk}`)
  await net.waitHealthy(hangGuardMs)
  await load.waitForProgress()
  await load.stop()
})

test.run()
