// Upgrades clusters to which release 3.0 has given a tie-breaker, under verified I/O on both sides.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { packageRoot } from '../../../src/common/version.ts'
import { UpgradedCluster } from '../../helpers/cluster/upgraded-cluster.ts'
import { previousRelease } from '../../helpers/cluster/versions.ts'
import { until } from '../../helpers/until.ts'

const test = suite('upgrade of a tie-breaker from release 3.0')
const release = previousRelease()
let demo: UpgradedCluster

/** Starts the cluster. The first load is on p1, and the second on p2. */
async function up(peers: number, ...commands: string[]): Promise<void> {
  demo = new UpgradedCluster(release)
  await demo.up('--peers', `${peers}`, '--disk-size', '128MiB', '--no-volume')
  for (const line of commands) await demo.run(line)
  for (const peer of ['p1', 'p2']) await demo.addLoad(peer, '--policy default')
}

async function useDirectory(): Promise<void> {
  mkdirSync(join(demo.dir, 'quorum'))
  await demo.run(`cluster tie-breaker file://${join(demo.dir, 'quorum')}`)
  await demo.settle()
}

/** Kills the peers of one side, and starts them again once the load of the other side has continued. */
async function lose(...peers: string[]): Promise<void> {
  await until(
    'the tie-breaker',
    async () => (await demo.api.call('tie_breaker.show')).state === 'ready',
  )
  await demo.killAtOnce(...peers)
  await demo.loads[peers.includes('p1') ? 1 : 0]!.waitForProgress()
  for (const peer of peers) await demo.start(peer)
  await demo.settle()
}

test.after.each(() => demo.down())

test('either of two servers continues alone, with mixed versions and at the new level', async () => {
  await up(2)
  await useDirectory()
  await demo.restartWith('p1', packageRoot)
  await lose('p1')
  await lose('p2')
  await demo.restartWith('p1', release.dir)
  for (const peer of ['p2', 'p1']) await demo.restartWith(peer, packageRoot)
  await demo.raiseLevel()
  await lose('p1')
  await lose('p2')
  await demo.finishLoads()
})

test('two servers whose tie-breaker is the operator are upgraded without a decision', async () => {
  await up(2, 'cluster tie-breaker operator')
  for (const peer of ['p1', 'p2']) await demo.restartWith(peer, packageRoot)
  await demo.raiseLevel()
  await demo.finishLoads()
})

test('two sites survive the loss of either, with mixed versions and at the new level', async () => {
  await up(
    4,
    'peer set p1,p3 --domain zone=east',
    'peer set p2,p4 --domain zone=west',
    'policy delete default',
    'policy create default --stretch east,west --groups 4',
  )
  await useDirectory()
  await demo.waitForCluster('two voters', 'p1', ({ voters }) => voters.length === 2)
  for (const peer of ['p1', 'p3']) await demo.restartWith(peer, packageRoot)
  await lose('p2', 'p4')
  for (const peer of ['p2', 'p4']) await demo.restartWith(peer, packageRoot)
  await demo.raiseLevel()
  await lose('p1', 'p3')
  await demo.finishLoads()
})

test.run()
