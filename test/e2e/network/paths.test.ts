// Three peers on two switches lose one switch, and then the remaining link between two of them
// (docs/internals/paths.md). `paths.long.test.ts` has the other faults, and the return of a path.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { LinkFaults } from '../../helpers/faults/links.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a network namespace for each peer')
const test = suite('network paths')
// The long lease keeps a loaded machine from causing an eviction.
const net = new NetCluster({ peers: 3, networks: 2, diskBytes: 64 * 2 ** 20, lease: '20s' })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  // With a volume at each end of a link, neither disk may be evicted.
  for (const volume of ['v0', 'v1']) await harness.addClient(volume, hangGuardMs)
  await net.waitHealthy(hangGuardMs)
})
test.after(() => net.down())

/** Returns the states of the paths from p2 to p3, and the paths themselves. */
async function pathsOfLink(): Promise<string> {
  const links = await net.peer('p1').api.call('network.links')
  const own = links.filter(link => link.from === 'p2' && link.to === 'p3')
  return own.map(link => `${link.remote ?? link.relay} ${link.state}`).join(', ')
}

test('I/O continues on the second switch, and then through a relay', async () => {
  for (const [index, client] of harness.clients.entries()) client.start(index + 1)
  await harness.waitForReplies(20)
  const expect = (paths: string) => until(paths, async () => (await pathsOfLink()) === paths)
  await expect('10.77.0.3 active, 10.78.0.3 active')

  new LinkFaults(net).failSwitch(0)
  await harness.waitForReplies(50)
  await expect('10.77.0.3 down, 10.78.0.3 active')

  net.cutBoth('p2', 'p3')
  await harness.waitForReplies(50)
  await expect('10.77.0.3 down, 10.78.0.3 down, p1 active')
  assert.equal(await net.outOfSync('v0', 'p1'), [])

  const env = { SHOAL_SERVER: `unix:${net.peer('p2').api.socketPath}` }
  const { stdout } = await runShoal(['peer', 'links', 'p3'], { env })
  assert.match(stdout, /^p2 +p3 +via:p1 +- +active /m)
  const metrics = await net.peer('p2').api.text('/metrics')
  assert.match(metrics, 'shoal_path_up{to="p3",address="10.78.0.3:7440"} 0')

  await until('the status names both faults', async () => {
    const { reasons } = await net.peer('p2').api.call('status.show')
    return ['path_down', 'link_relayed'].every(code => reasons.some(one => one.code === code))
  })
  await Promise.all(harness.clients.map(client => client.stop()))
  await harness.history.expectLinearizable()
})

test.run()
