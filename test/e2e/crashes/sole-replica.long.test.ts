// The last of three copies acknowledges writes alone, and goes, too: all six orders of return.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { orders } from '../../helpers/scenarios/return-orders.ts'
import { LoneWriter } from '../../helpers/scenarios/sole-replica.ts'

const returns = suite('lone writer')
const cluster = new LoneWriter()
before(returns, () => cluster.up())
returns.after(() => cluster.net.down())

for (const order of orders)
  returns(`what p1 wrote alone is there when they come back as ${order}`, () =>
    cluster.round(order),
  )

returns.run()
