// Replaces one peer with a new one under load. peer-replacement.long.test.ts replaces all peers, in
// several ways.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PeerReplacementScenario } from '../../helpers/scenarios/peer-replacement.ts'

requireRoot('a network namespace for each peer')
const test = suite('peer replacement')
const cluster = new PeerReplacementScenario()
// No peer fails here, so the client must stay where it is even if the machine is slow.
before(test, () => cluster.up(hangGuardMs))
test.after(() => cluster.net.down())

test('a new peer joins and an old one is drained and removed, without data loss', async () => {
  await cluster.grow('p4')
  await cluster.leave('p1')
  await cluster.drain('p1')
  await cluster.remove('p1', false)
  await cluster.verifyData(['p2', 'p3', 'p4'])
})

test.run()
