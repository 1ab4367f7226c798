// `scripts/control-sim` must not exit with 0 unless it has run seeds, and all of them have passed.
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { parseCommandLine } from '../../sim/command-line.ts'

const test = suite('command line of the control simulator')
const parse = (line: string) => parseCommandLine(line.split(' '))
const run = (line: string) =>
  spawnSync(join(packageRoot, 'scripts/control-sim'), line.split(' '), { encoding: 'utf8' })

test('arguments with which it would test less than was asked are rejected', () => {
  for (const line of [
    '--seeds 9..5',
    '--seeds ..5',
    '--seed 4294967296',
    '--seed 1 --seeds 2..3',
    '--seed 1 --for soon',
    '--seed 1 --for 0',
    '--seed 1 --rounds 1k',
    '--seed 1 --rounds 0',
    '--seed 1 --jobs 0',
    '--seed 1 --mutant toString',
    '--seed 1 --with speed',
  ])
    assert.throws(() => parse(line), Boolean, line)
})

test('a time has a unit, or is in seconds', () => {
  for (const time of ['10m', '600']) assert.is(parse(`--seeds 1..9 --for ${time}`).forMs, 600_000)
})

test('a second --with adds to the first', () => {
  assert.equal(parse('--seed 1 --with all --with mirrors').options.with, ['all', 'mirrors'])
})

test('a usage error exits with 2, and --help with 0', () => {
  assert.equal([run('--seeds 9..5').status, run('--help').status], [2, 0])
})

test('a seed that does not end fails, and the range continues', () => {
  const { status, stdout } = run('--seeds 1..2 --jobs 1 --timeout 1ms --keep-going')
  assert.match(stdout, /seed 2 .* FAILED: livelock.*\n.*2 of 2 failed/)
  assert.is(status, 1)
})

test.run()
