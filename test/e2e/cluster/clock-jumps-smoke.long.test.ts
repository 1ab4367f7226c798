// Wall clocks jump by a day while the peers run and are used (clock-jumps.long.test.ts has more).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { JumpingClocks } from '../../helpers/scenarios/clock-jumps.ts'

/** Longer than a lease. */
const restMs = 3_000

needRoot('a network namespace for each peer')
const jumps = suite('clock jumps')
const cluster = new JumpingClocks()
before(jumps, () => cluster.up())
jumps.after(() => cluster.net.down())

// Each way for the peer that leads and serves a user, and for others.
jumps('clients notice nothing, and no copy goes out of sync', () =>
  cluster.jump(
    [
      { p1: 1, p2: -1 },
      { p1: -1, p2: 1, p3: 1 },
    ],
    restMs,
  ),
)

jumps.run()
