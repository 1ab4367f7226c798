// The last of three copies acknowledges writes alone, goes, and comes back after the older ones
// (lone-writer.long.test.ts has all orders).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { LoneWriter } from '../../helpers/scenarios/sole-replica.ts'

needRoot('a network namespace for each peer')
const short = suite('lone writer')
const cluster = new LoneWriter()
before(short, () => cluster.up())
short.after(() => cluster.net.down())

short('older copies that come back first do not replace what the last one has', () =>
  cluster.round(['p3', 'p2', 'p1']),
)

short.run()
