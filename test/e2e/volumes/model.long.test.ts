// Runs random volume and snapshot commands on a nearly full pool, and compares every byte with a model.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { SmallPool } from '../../helpers/cluster/small-pool.ts'
import { VolumeModel } from '../../helpers/scenarios/volume-model.ts'
import { sized } from '../../helpers/size.ts'

const test = suite('volume model')
const pool = new SmallPool()
before(test, async () => {
  await pool.up(128)
  await VolumeModel.prepare(pool)
})
test.after(() => pool.down())

for (const seed of sized([2], [2, 3, 4])) {
  test(`seed ${seed} keeps every byte`, async () => {
    const model = new VolumeModel(pool, seed)
    await model.run(12)
    const missed = [...Object.keys(model.commands), 'refused'].filter(one => !model.counts.has(one))
    assert.equal(missed, [], 'every command has run, and a write has found the pool full')
  })
}

test.run()
