// Several servers join at once with one token, as they do from cloud-init.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { serverOf } from '../../../src/clients/demo/plan.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('a join token for several peers')
const demo = new DemoCluster()

before(test, () => demo.up('--peers', '1', '--disk-size', '64MiB', '--no-volume'))
test.after(() => demo.down())

test('it admits as many peers as its count, and no more', async () => {
  const { id, token } = await demo.json<{ id: string; token: string }>(
    'p1',
    'cluster',
    'token',
    '--count',
    '2',
  )
  const [a, b, late] = await Promise.all(['a', 'b', 'c'].map(name => demo.startNonMember(name)))
  const join = (peer: typeof a, input: string) =>
    runShoal(['cluster', 'join', '--client', '--server', serverOf(peer!)], { input })
  for (const { code, stderr } of await Promise.all([join(a, token), join(b, token)]))
    assert.is(code, 0, stderr)
  const api = apiOf(demo.peer('p1').server)
  const { state, count, peers } = await api.call('cluster.show_token', { params: { id } })
  assert.equal([state, count, peers.toSorted()], ['used', 2, ['a', 'b']])
  // Without its mark, the token is tried only once.
  assert.is.not((await join(late, token.replace('.shared', ''))).code, 0)
  assert.is((await api.call('peer.list')).length, 3)
})

test.run()
