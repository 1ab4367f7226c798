// Checks that the golden files of released formats stay as they are (CONTRIBUTING.md, "Changing a format").
import { throws } from 'node:assert'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { checkGolden, frozenFiles, hashOfGolden, readGolden } from './golden.ts'

const test = suite('golden: frozen files')

test('no frozen file has been changed or deleted', () => {
  const frozen = [...frozenFiles()]
  assert.ok(frozen.length > 0)
  const changed = frozen.filter(([name, hash]) => hashOfGolden(name) !== hash).map(([name]) => name)
  assert.equal(changed, [], 'later versions must read these bytes; restore the files')
})

test('SHOAL_GOLDEN=write does not rewrite a frozen file', () => {
  const before = readGolden('peer-pid.txt')
  process.env.SHOAL_GOLDEN = 'write'
  // The `throws` of uvu lets its own assertions pass through.
  throws(() => checkGolden('peer-pid.txt', 'other'), /it is frozen/)
  assert.is(readGolden('peer-pid.txt'), before)
})

test.run()
