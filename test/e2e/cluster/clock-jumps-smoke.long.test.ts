// Wall clocks jump by a day while the cluster serves I/O. clock-jumps.long.test.ts has more jumps.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { ClockJumpScenario } from '../../helpers/scenarios/clock-jumps.ts'

/** Longer than a lease. */
const restMs = 3_000

requireRoot('a network namespace for each peer')
const test = suite('clock jumps')
const cluster = new ClockJumpScenario()
before(test, () => cluster.up())
test.after(() => cluster.net.down())

// The clocks jump in both directions, on the leader (which also serves a client) and on others.
test('clock jumps cause no failover and no eviction', () =>
  cluster.jump(
    [
      { p1: 1, p2: -1 },
      { p1: -1, p2: 1, p3: 1 },
    ],
    restMs,
  ))

test.run()
