// The last of three replicas acknowledges writes alone, fails, and returns after the stale ones.
// sole-replica.long.test.ts covers all orders of return.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { SoleReplicaScenario } from '../../helpers/scenarios/sole-replica.ts'

requireRoot('a network namespace for each peer')
const test = suite('sole replica')
const cluster = new SoleReplicaScenario()
before(test, () => cluster.up())
test.after(() => cluster.net.down())

test('stale replicas that return first do not override the newest one', () =>
  cluster.round(['p3', 'p2', 'p1']))

test.run()
