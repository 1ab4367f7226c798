import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { isInPath, programWord } from '../../../src/common/os/program-path.ts'

const word = suite('program word')

word('is what works from the current directory', () => {
  assert.is(programWord('/src/shoal', '/src/shoal'), 'bin/shoal')
  assert.is(programWord('/src/shoal', '/root'), '/src/shoal/bin/shoal')
  assert.is(programWord('/usr/lib/node_modules/shoal', '/root'), 'shoal')
})

word('others are offered only where typing their name runs them', () => {
  assert.ok(isInPath('sh'))
  assert.ok(isInPath('sh', '/nowhere:/bin'))
  assert.not(isInPath('sh', '/nowhere'))
  assert.not(isInPath('passwd', '/etc'), 'no program')
})

word.run()
