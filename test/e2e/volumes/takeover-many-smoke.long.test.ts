// Two hundred volumes of one peer that is killed (takeover-many.long.test.ts has a thousand).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { ManyVolumes } from '../../helpers/scenarios/many-volumes.ts'

needRoot('a network namespace for each peer')
const takeover = suite('take-over of many volumes')
const many = new ManyVolumes({ count: 200, diskBytes: 2 ** 29 })
before(takeover, () => many.net.up())
takeover.after(() => many.net.down())

takeover('many volumes of a killed peer are taken over together, with what they hold', async () => {
  await many.takenOver()
  await many.expectRight()
})

takeover.run()
