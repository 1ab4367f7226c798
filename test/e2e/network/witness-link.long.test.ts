// The link between the two peers with disks fails, while both reach the witness, which relays nothing.
// The status must be true on both sides, and the cluster must not be recovered.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a network namespace for each peer')
const test = suite('a link beside a witness')
const net = new NetCluster({ peers: 3, diskless: ['p3'], witness: 'p3', diskBytes: 64 * 2 ** 20 })
test.after(() => net.down())

test('neither side asks to start the other, and a recovery is refused', async () => {
  await net.up()
  await net.waitHealthy(hangGuardMs)
  while ((await net.leader()) === 'p3') {
    await net.stop('p3')
    await net.start('p3')
  }
  const leader = await net.leader()
  const other = leader === 'p1' ? 'p2' : 'p1'
  net.cutBoth(leader, other)
  for (const [at, message] of [
    [other, `this peer holds no lease from the leader ${leader}, although p3 does`],
    [leader, `peer ${other} is running, but the cluster considers it down`],
  ] as const) {
    await until(`${at} reports: ${message}`, async () => {
      const { reasons } = await net.peer(at).api.call('status.show')
      const advice = reasons.map(one => one.next).join()
      return reasons.some(one => one.message.startsWith(message)) && !/start|recover/.test(advice)
    })
  }
  const recovery = net
    .peer(other)
    .api.call('cluster.recover', { body: { name: 'net', dry_run: false } })
  const refusal = await recovery.then(String, (error: Error) => error.message)
  assert.match(refusal, `p3 reports that the cluster is running and ${leader} leads it`)
  net.heal()
  await net.waitHealthy(hangGuardMs)
})

test.run()
