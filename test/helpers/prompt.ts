// Runs a command of the CLI on a terminal, and answers its prompt.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import * as assert from 'uvu/assert'
import { shoalPath } from './run-shoal.ts'
import { until } from './until.ts'

/** Runs `shoal LINE` against `server`, and confirms after `meanwhile`. Fails if the command does not ask. */
export async function confirmAfter(
  server: string,
  line: string,
  meanwhile: () => unknown,
): Promise<{ code: number; output: string }> {
  const env = { ...process.env, SHOAL_SERVER: server }
  const child = spawn('script', ['-qec', `${shoalPath} ${line}`, '/dev/null'], { env })
  const closed = once(child, 'close')
  let output = ''
  child.stdout.on('data', chunk => (output += chunk))
  try {
    await until('the prompt', () => output.includes('to continue:') || child.exitCode !== null)
    const answer = /Type (\S+) to continue/.exec(output)?.[1]
    assert.ok(answer, `it did not ask: ${output}`)
    await meanwhile()
    child.stdin.write(`${answer}\r`)
    return { code: (await closed)[0], output }
  } finally {
    child.kill()
  }
}
