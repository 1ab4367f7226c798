// With five peers, none has a replica of every PG. A peer must therefore query the others to report
// a volume's used space.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { isHealthy } from '../../helpers/cluster/health.ts'

interface Shown {
  used: number | null
  used_is_estimate: boolean
}

const test = suite('used space of a volume')
const demo = new DemoCluster()
const mebibytes = 24

before(test, async () => {
  await demo.up('--peers', '5')
  const more = [`--size=${mebibytes}M`, '--bs=256k', '--iodepth=4', '--do_verify=0']
  await fio({ uri: demo.uri, rw: 'write', more })
})
test.after(() => demo.down())

test('every peer reports the same used space', async () => {
  for (const { name } of demo.peers) {
    // If another peer replies late, the figure is marked as an estimate.
    const exact = await poll(60_000, 200, async () => {
      const shown = await demo.json<Shown>(name, 'volume', 'show', 'demo')
      return shown.used_is_estimate ? undefined : (shown.used ?? undefined)
    })
    assert.is(exact, mebibytes * 2 ** 20, name)
  }
})

test('the figure is marked as an estimate while a peer is down', async () => {
  await demo.act('kill', 'p5')
  await demo.waitFor('a warning', status => !isHealthy(status), 30_000)
  const shown = await demo.json<Shown>('p1', 'volume', 'show', 'demo')
  assert.ok(shown.used! > 0 && shown.used_is_estimate)
})

test.run()
