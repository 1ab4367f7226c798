// Tests that an interrupted run leaves no process that would disturb the next one.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('an interrupted run')
const dir = mkdtempSync(join(tmpdir(), 'shoal-interruption-'))
test.after(() => rmSync(dir, { recursive: true }))

test('a daemon in its own session ends, and its test gets no result', () => {
  const lock = join(dir, 'lock')
  const runner = `
    import { endTestsOnInterruption } from '../../../scripts/testing/interruption.ts'
    import { runLimited } from '../../../scripts/testing/process.ts'
    endTestsOnInterruption()
    const daemon = ['flock', '${lock}', 'sh', '-c', 'kill -INT $0; exec sleep 600', process.pid]
    console.log(await runLimited('setsid', ['--wait', ...daemon], { limitMs: ${hangGuardMs} }))`
  const options = { cwd: import.meta.dirname, encoding: 'utf8', timeout: hangGuardMs } as const
  const ran = spawnSync(process.execPath, ['--input-type=module', '-e', runner], options)
  assert.is(ran.status, 130, ran.stderr)
  assert.is(ran.stdout, '')
  assert.is(spawnSync('flock', [lock, 'true'], options).status, 0, 'the daemon still runs')
})

test.run()
