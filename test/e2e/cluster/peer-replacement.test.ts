// A peer is replaced by a new one under load (replace.long.test.ts replaces all, in several ways).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { ReplacedPeers } from '../../helpers/scenarios/peer-replacement.ts'

needRoot('a network namespace for each peer')
const replace = suite('replace')
const cluster = new ReplacedPeers()
// No peer fails here, so the client must stay where it is even if the machine is slow.
before(replace, () => cluster.up(hangGuardMs))
replace.after(() => cluster.net.down())

replace('a new one joins, an old one drains and is removed, and all data is there', async () => {
  await cluster.grow('p4')
  await cluster.leave('p1')
  await cluster.drain('p1')
  await cluster.remove('p1', false)
  await cluster.expectRight(['p2', 'p3', 'p4'])
})

replace.run()
