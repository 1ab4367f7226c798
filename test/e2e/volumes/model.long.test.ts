// The long form of model-smoke.long.test.ts, with more seeds and more commands for each.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { SmallPool } from '../../helpers/cluster/small-pool.ts'
import { VolumeModel } from '../../helpers/scenarios/volume-model.ts'

const test = suite('volume model, long')
const pool = new SmallPool()
before(test, async () => {
  await pool.up(128)
  await VolumeModel.prepare(pool)
})
test.after(() => pool.down())

for (const seed of [2, 3, 4]) {
  test(`seed ${seed} keeps every byte`, async () => {
    const model = new VolumeModel(pool, seed)
    await model.run(12)
    assert.ok(model.counts.has('refused'), 'a write has found the pool full')
  })
}

test.run()
