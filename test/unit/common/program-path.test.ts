// Tests how suggested commands refer to Shoal and to other programs.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { isInPath, programPath } from '../../../src/common/os/program-path.ts'

const programs = suite('program path')

programs('the path of the program works from the current directory', () => {
  assert.is(programPath('/src/shoal', '/src/shoal'), 'bin/shoal')
  assert.is(programPath('/src/shoal', '/root'), '/src/shoal/bin/shoal')
  assert.is(programPath('/usr/lib/node_modules/shoal', '/root'), 'shoal')
})

programs('a program is found only if it is executable and on the PATH', () => {
  assert.ok(isInPath('sh'))
  assert.ok(isInPath('sh', '/nowhere:/bin'))
  assert.not(isInPath('sh', '/nowhere'))
  assert.not(isInPath('passwd', '/etc'), 'not executable')
})

programs.run()
