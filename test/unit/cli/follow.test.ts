// The progress that a command shows while it waits for a mirror, a backup or a restore.
import { mock } from 'node:test'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { follow } from '../../../src/common/follow.ts'

const test = suite('following a job')

/** Returns the lines that are shown for a job that reports each `[done, total]`, and then ends. */
async function shownFor(...reports: [number, number][]): Promise<string[]> {
  const jobs = reports.map(([done, total]) => ({ progress: { done, total }, error: null }))
  const write = mock.method(process.stderr, 'write', () => true)
  try {
    await follow(
      async () => jobs.shift(),
      job => (job ? { label: 'job', ...job } : null),
    )
    return write.mock.calls.map(call => String(call.arguments[0]))
  } finally {
    write.mock.restore()
  }
}

test('a job with nothing to send shows no bar', async () => {
  assert.equal(await shownFor([0, 0]), [])
})

test('a bar ends with its last known total', async () => {
  const lines = await shownFor([0, 1024], [0, 0])
  assert.match(lines.at(-1)!, '100 %  1KiB/1KiB')
})

test.run()
