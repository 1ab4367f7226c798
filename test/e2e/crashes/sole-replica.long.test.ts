// The last of three replicas acknowledges writes alone and then fails too. The three return in each
// of the six orders.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { orders } from '../../helpers/scenarios/return-orders.ts'
import { SoleReplicaScenario } from '../../helpers/scenarios/sole-replica.ts'
import { sampled } from '../../helpers/size.ts'

const test = suite('sole replica')
const cluster = new SoleReplicaScenario()
before(test, () => cluster.up())
test.after(() => cluster.net.down())

// In the short form, p1 returns first or last.
for (const order of sampled(orders, 3))
  test(`writes that only p1 had survive a return in the order ${order}`, () => cluster.round(order))

test.run()
