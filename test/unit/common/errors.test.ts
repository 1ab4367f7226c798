// Tests error codes, their API representation and spelling suggestions.
import { readFile } from 'node:fs/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  describe,
  type ErrorCode,
  errorKinds,
  fromProblem,
  ShoalError,
  toProblem,
  toShoalError,
} from '../../../src/common/errors.ts'
import { exitCodeMeanings } from '../../../src/common/exit-code.ts'
import { nearest } from '../../../src/common/text/nearest.ts'

const errors = suite('errors')

errors('every code has a documented exit code and an error status', () => {
  for (const kind of Object.values(errorKinds)) {
    assert.ok(exitCodeMeanings[kind.exit])
    assert.ok(kind.status >= 400 && kind.status < 600)
  }
})

errors('errors survive a round trip through the API representation', () => {
  for (const code of Object.keys(errorKinds) as ErrorCode[]) {
    const sent = new ShoalError(code, 'what', {
      why: 'cause',
      next: 'step',
      data: { holder: 'p1' },
    })
    const received = fromProblem(JSON.parse(JSON.stringify(toProblem(sent))))
    assert.equal({ ...received }, { ...sent })
    assert.is(received.exit, sent.exit)
  }
})

errors('an unknown error code from a newer daemon becomes internal', () => {
  const problem = { ...toProblem(new ShoalError('io', 'x')), code: 'from_the_future' as ErrorCode }
  assert.is(fromProblem(problem).code, 'internal')
})

errors('an unexpected exception is shown without a stack trace', () => {
  const shown = describe(toShoalError(new TypeError('x is undefined')))
  assert.match(shown, 'error: x is undefined')
  assert.not.match(shown, /\n\s+at /)
  assert.ok(describe(toShoalError('text')).startsWith('error: text'))
})

errors('a similar word is suggested, and a dissimilar one is not', () => {
  assert.is(nearest('volum', ['volume', 'peer', 'disk']), 'volume')
  assert.is(nearest('xyzzy', ['volume', 'peer', 'disk']), undefined)
  assert.is(nearest('', []), undefined)
})

errors('a failed system call is named with its object, and is not called a bug', async () => {
  const error = await readFile('/none/file').then(toShoalError, toShoalError)
  assert.equal(
    [error.code, error.message],
    ['io', 'open of /none/file failed: no such file or directory'],
  )
  assert.is(error.next, 'check the path')
})

errors.run()
