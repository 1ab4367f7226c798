// Tests that pid files identify exactly the process that they were written for.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, renameSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import * as identity from '../../../src/common/os/process-identity.ts'

const processes = suite('process identity')
const path = join(mkdtempSync(join(tmpdir(), 'shoal-pid-')), 'x.pid')

processes('a pid file identifies the process that it was written for', () => {
  const written = identity.writePidFile(path, process.pid)
  assert.equal(identity.readPidFile(path), written)
})

processes('a copied pid file is ignored, and a renamed one stays valid', () => {
  const written = identity.writePidFile(path, process.pid)
  const [copy, moved] = [`${path}.copy`, `${path}.moved`]
  copyFileSync(path, copy)
  renameSync(path, moved)
  assert.is(identity.readPidFile(copy), undefined)
  assert.equal(identity.readPidFile(moved), written)
})

processes('a reused pid is neither found nor signalled', () => {
  writeFileSync(path, '')
  const { dev, ino } = statSync(path, { bigint: true })
  writeFileSync(path, `${process.pid} 1 ${dev}:${ino}\n`)
  assert.is(identity.readPidFile(path), undefined)
  assert.not(identity.signalProcess({ pid: process.pid, startTicks: 1 }, 'SIGKILL'))
})

processes('a malformed or missing pid file is ignored', () => {
  for (const content of ['', 'x y', `${process.pid}`, '1 2 3 4'.repeat(1000)]) {
    writeFileSync(path, content)
    assert.is(identity.readPidFile(path), undefined)
  }
  assert.is(identity.readPidFile(`${path}.none`), undefined)
})

processes('a killed process is no longer alive', async () => {
  const child = spawn('sleep', ['60'])
  const found = identity.identifyProcess(child.pid!)!
  assert.ok(identity.isAlive(found))
  assert.ok(identity.signalProcess(found, 'SIGKILL'))
  await once(child, 'exit')
  assert.not(identity.isAlive(found))
})

processes('a process that is blocked in its exit counts as dead', () => {
  const stat = (state: string, flags: number) =>
    `42 (x) ${state} 1 1 1 0 0 ${flags}${' 0'.repeat(13)}`
  assert.is(identity.parseStat(42, stat('D', 0x40c)), undefined)
  assert.ok(identity.parseStat(42, stat('D', 0x400000)))
  assert.ok(identity.parseStat(42, stat('R', 0x40c)))
})

processes('a command name cannot forge the fields after it', () => {
  const stat = `42 (x) Z 1 (y) S ${Array.from({ length: 18 }, (_, index) => index).join(' ')} 777 0`
  assert.equal(identity.parseStat(42, stat), { pid: 42, startTicks: 777 })
  assert.is(identity.parseStat(42, '42 (x) Z 1 2 3'), undefined)
})

processes.run()
