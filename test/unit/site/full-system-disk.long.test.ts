// Tests that a voter whose system disk is full can still record the answer of the tie-breaker.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Answers } from '../../../src/services/tie-breaker/answers.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('mounting a file system')
const test = suite('full system disk')

test('the answer is stored in the space of the reserve', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-full-'))
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=4M', 'tmpfs', dir])
  try {
    writeFileSync(join(dir, 'reserve'), Buffer.alloc(4 * 2 ** 20))
    assert.throws(() => writeFileSync(join(dir, 'other'), 'x'), /ENOSPC/)
    const answers = new Answers(join(dir, 'tie-break.json'), join(dir, 'reserve'))
    const answer = { id: 'a', generation: 1, winner: 2 }
    await answers.add(answer)
    assert.equal(await answers.of('a'), [answer])
  } finally {
    execFileSync('umount', [dir])
    rmSync(dir, { recursive: true })
  }
})

test.run()
