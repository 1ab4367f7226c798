// Tests the boundary between JavaScript and the addon: arguments, results and errors. The Rust
// tests cover what the functions do internally.
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../src/common/clock.ts'
import { programVersion } from '../../src/common/version.ts'
import { native } from '../../src/native.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'

const addon = suite('addon')
let dir: string
addon.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-binding-'))
})
addon.after.each(() => rmSync(dir, { recursive: true }))

addon('has the same version as the program', () => {
  assert.is(native().version(), programVersion())
})

/** Runs a shell script through `spawnData` and returns its log. */
async function spawned(script: string, env: string[]): Promise<string> {
  const log = join(dir, 'data.log')
  writeFileSync(log, 'earlier\n')
  const pid = native().spawnData(['/bin/sh', '-c', `${script}; echo end`], env, log)
  assert.ok(pid > 1)
  const text = await poll(hangGuardMs, 20, () => {
    const found = readFileSync(log, 'utf8')
    return found.endsWith('end\n') ? found : undefined
  })
  assert.ok(text, 'the child wrote nothing')
  return text.replaceAll(String(pid), 'PID')
}

addon('starts a data process with only the given environment and appends to its log', async () => {
  const text = await spawned('env | grep -v -e ^PWD -e ^SHLVL -e ^_=', ['A=1', 'B=two=2', 'odd'])
  assert.is(text, 'earlier\nA=1\nB=two=2\nend\n')
})

addon('gives the data process a session of its own', async () => {
  // Fields 1 and 6 of stat(5) are the PID and the session ID. `$$` is the PID of the shell.
  const text = await spawned('read -r pid a b c d session rest < /proc/$$/stat; echo $session', [])
  assert.is(text, 'earlier\nPID\nend\n')
})

addon('marks the data process as an I/O flusher if it has the capability', async () => {
  // Field 9 of stat(5) holds the process flags, in which PF_MEMALLOC_NOIO is 0x80000.
  const script =
    'read -r a b c d e f g h flags rest < /proc/$$/stat; echo $(( flags & 0x80000 )); cat /proc/$$/oom_score_adj'
  const marks = hasSysResource() ? '524288\n-900' : `0\n${ownScore()}`
  assert.is(await spawned(script, []), `earlier\n${marks}\nend\n`)
})

addon('starts the data process without huge pages', async () => {
  assert.match(await spawned('grep THP_enabled /proc/$$/status', []), /THP_enabled:\s+0/)
})

addon('sets the umask of the data process to 0077', async () => {
  assert.is(await spawned('umask', []), 'earlier\n0077\nend\n')
})

addon('locks a file until it is closed', () => {
  const [first, second] = [1, 2].map(() => openSync(join(dir, 'lock'), 'a')) as [number, number]
  assert.ok(native().lockFile(first))
  assert.not(native().lockFile(second))
  closeSync(first)
  assert.ok(native().lockFile(second))
  closeSync(second)
  assert.throws(() => native().lockFile(1 << 20), /Bad file descriptor/)
})

/** Whether this process has CAP_SYS_RESOURCE, bit 24 of the effective capabilities. */
function hasSysResource(): boolean {
  const [, hex] = /^CapEff:\s+(\w+)/m.exec(readFileSync('/proc/self/status', 'utf8'))!
  return ((BigInt(`0x${hex}`) >> 24n) & 1n) === 1n
}

function ownScore(): string {
  return readFileSync('/proc/self/oom_score_adj', 'utf8').trim()
}

addon('reports why a data process cannot start', () => {
  const log = join(dir, 'data.log')
  assert.throws(() => native().spawnData([], [], log), /command line is empty/)
  assert.throws(() => native().spawnData([join(dir, 'nothing')], [], log), /No such file/)
  assert.throws(() => native().spawnData(['/bin/true'], [], dir), /Is a directory/)
})

addon('forceDetach fails for a device that does not exist', () => {
  const detach = () => native().forceDetach(join(dir, 'devices'), 'vol')
  assert.throws(detach, /no device of this peer serves volume 'vol'/)
})

addon('returns the credentials of the other end of a socket', async () => {
  const path = join(dir, 'socket')
  const server = createServer()
  await new Promise<void>(resolve => server.listen(path, resolve))
  const accepted = new Promise<Socket>(resolve => server.once('connection', resolve))
  const client = connect(path)
  const socket = (await accepted) as Socket & { _handle: { fd: number } }
  try {
    assert.equal(native().peerCredentials(socket._handle.fd), {
      pid: process.pid,
      uid: process.getuid!(),
      gid: process.getgid!(),
    })
  } finally {
    client.destroy()
    socket.destroy()
    server.close()
  }
  assert.throws(() => native().peerCredentials(1 << 20), /Bad file descriptor/)
})

addon('notify fails when the socket of the service manager does not exist', () => {
  assert.throws(() => native().notify(join(dir, 'missing'), 'READY=1'), /No such file/)
})

addon.run()
