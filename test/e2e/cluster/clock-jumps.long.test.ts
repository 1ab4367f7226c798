// Wall clocks jump forward and backward by a day while the cluster serves I/O.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { ClockJumpScenario } from '../../helpers/scenarios/clock-jumps.ts'

/** Longer than a lease and than the election timeout. */
const restMs = 5_000

const test = suite('clock jumps')
const cluster = new ClockJumpScenario()
before(test, () => cluster.up())
test.after(() => cluster.net.down())

test('clock jumps cause no failover and no eviction', () =>
  cluster.jump(
    [
      { p1: 1 },
      { p1: -1 },
      { p2: 1 },
      { p3: -1 },
      { p1: 1, p2: -1, p3: 1 },
      { p1: -1, p2: 1, p3: 1 },
      { p1: 0, p2: 0, p3: 0 },
    ],
    restMs,
  ))

test.run()
