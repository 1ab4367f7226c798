// Nobody has a copy of everything: whoever is asked how much a volume uses asks the others.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { isWell } from '../../helpers/cluster/health.ts'

interface Shown {
  used: number | null
  used_is_estimate: boolean
}

const used = suite('used space of a volume')
const demo = new DemoCluster()
const mebibytes = 24

before(used, async () => {
  await demo.up('--peers', '5')
  const more = [`--size=${mebibytes}M`, '--bs=256k', '--iodepth=4', '--do_verify=0']
  await fio({ uri: demo.uri, rw: 'write', more })
})
used.after(() => demo.down())

used('every peer says the same', async () => {
  for (const { name } of demo.peers) {
    // Where another peer answers late it is an estimate, and says so.
    const exact = await poll(60_000, 200, async () => {
      const shown = await demo.json<Shown>(name, 'volume', 'show', 'demo')
      return shown.used_is_estimate ? undefined : (shown.used ?? undefined)
    })
    assert.is(exact, mebibytes * 2 ** 20, name)
  }
})

used('what is counted without a peer that is away is called an estimate', async () => {
  await demo.act('kill', 'p5')
  await demo.waitFor('a warning', status => !isWell(status), 30_000)
  const shown = await demo.json<Shown>('p1', 'volume', 'show', 'demo')
  assert.ok(shown.used! > 0 && shown.used_is_estimate)
})

used.run()
