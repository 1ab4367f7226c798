// Kills a peer that serves 200 volumes. takeover-many.long.test.ts uses 1,000.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { ManyVolumes } from '../../helpers/scenarios/many-volumes.ts'

requireRoot('a network namespace for each peer')
const test = suite('takeover of many volumes')
const many = new ManyVolumes({ count: 200, diskBytes: 2 ** 29 })
before(test, () => many.net.up())
test.after(() => many.net.down())

test('all volumes of a killed peer are taken over with their data', async () => {
  await many.killAndTakeOver()
  await many.verifyData()
})

test.run()
