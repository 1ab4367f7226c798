// Wall clocks jump by a day, forward and back, while the peers run and are used.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { JumpingClocks } from '../../helpers/scenarios/clock-jumps.ts'

/** Longer than leases, and than what a voter waits for its leader. */
const restMs = 5_000

const jumps = suite('clock jumps')
const cluster = new JumpingClocks()
before(jumps, () => cluster.up())
jumps.after(() => cluster.net.down())

jumps('clients notice nothing, and no copy goes out of sync', () =>
  cluster.jump(
    [
      { p1: 1 },
      { p1: -1 },
      { p2: 1 },
      { p3: -1 },
      { p1: 1, p2: -1, p3: 1 },
      { p1: 0, p2: 0, p3: 0 },
    ],
    restMs,
  ),
)

jumps.run()
