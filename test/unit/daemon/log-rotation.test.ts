// Rotates a real file that a writer keeps open.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  appendFileSync,
  closeSync,
  fstatSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { DeletedLog } from '../../../src/daemon/deleted-log.ts'
import { rotateIfLarge } from '../../../src/daemon/log-rotation.ts'

const test = suite('log rotation')
const limits = { bytes: 10, keep: 2 }
const read = (suffix = '') => readFileSync(path + suffix, 'utf8')
let [dir, path, writer] = ['', '', 0]

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-logs-'))
  path = join(dir, 'data.log')
  writer = openSync(path, 'a')
})
test.after.each(() => {
  closeSync(writer)
  rmSync(dir, { recursive: true })
})

test('a log that is small or absent is left alone', async () => {
  appendFileSync(writer, 'short\n')
  await rotateIfLarge(path, limits)
  await rotateIfLarge(join(dir, 'absent.log'), limits)
  assert.equal(readdirSync(dir), ['data.log'])
})

test('a log directory that was deleted returns, and stays private', async () => {
  rmSync(dir, { recursive: true })
  await rotateIfLarge(path, limits)
  assert.is(statSync(dir).mode & 0o777, 0o700)
})

test('the oldest file is dropped, and the writer continues at the start', async () => {
  for (const round of [1, 2, 3]) {
    appendFileSync(writer, `the line of round ${round}\n`)
    await rotateIfLarge(path, limits)
  }
  appendFileSync(writer, 'new\n')
  assert.equal(readdirSync(dir), ['data.log', 'data.log.1', 'data.log.2'])
  assert.equal(['', '.1', '.2'].map(read), [
    'new\n',
    'the line of round 3\n',
    'the line of round 2\n',
  ])
})

test('the lines that are written during the copy are kept', async () => {
  let written = 'the first line\n'
  appendFileSync(writer, written)
  // The last step runs on a thread, and loses a line that arrives just before its truncation.
  let isCopied = false
  process.once('worker', () => (isCopied = true))
  const rotation = rotateIfLarge(path, limits).finally(() => (isCopied = true))
  for (let line = 0; !isCopied; line++) {
    written += `${line}\n`
    appendFileSync(writer, `${line}\n`)
    await setImmediate()
  }
  await rotation
  assert.is(read('.1') + read(), written)
})

test('a copy that fails leaves the log as it was', async () => {
  appendFileSync(writer, 'more than ten bytes\n')
  mkdirSync(`${path}.new`)
  assert.instance(await rotateIfLarge(path, limits).catch(error => error), Error)
  assert.is(read(), 'more than ten bytes\n')
})

test('a deleted log returns, with the last words of its process', async () => {
  const child = spawn('sh', ['-c', 'cat >&2; echo crash >&2'], {
    stdio: ['pipe', 'ignore', writer],
  })
  let pid: number | null = child.pid!
  const log = new DeletedLog(path, () => pid, limits.bytes)
  appendFileSync(writer, 'old\n')
  await log.follow()
  rmSync(dir, { recursive: true })
  await log.follow()
  appendFileSync(writer, 'more than ten bytes\n')
  await log.follow()
  assert.is(fstatSync(writer).size, 0, 'the deleted file takes no space')
  child.stdin!.end()
  await once(child, 'exit')
  pid = null
  await log.follow()
  assert.is(read(), 'old\nmore than ten bytes\ncrash\n')
  assert.is(statSync(path).mode & 0o777, 0o600)
})

test.run()
