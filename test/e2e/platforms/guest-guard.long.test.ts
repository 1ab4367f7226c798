// Tests the freeze of a guest whose operator has blocked it in the real guest agent. That agent runs without
// privileges, so it could not freeze this machine in any case.
import { spawn } from 'node:child_process'
import { chmodSync, copyFileSync, existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { identifyProcess } from '../../../src/common/os/process-identity.ts'
import { whileGuestsFrozen } from '../../../src/filesystems/guest-freeze.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { unpackedProgram } from '../../helpers/debian.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running the guest agent as another user')
const test = suite('guest guard')

test('no process is left for an agent that allows neither a freeze nor a thaw', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-agent-'))
  const [program, socket] = [join(dir, 'qemu-ga'), join(dir, 'agent.sock')]
  chmodSync(dir, 0o777)
  copyFileSync(unpackedProgram('qemu-guest-agent', 'usr/sbin/qemu-ga'), program)
  const owner = { uid: 65534, gid: 65534 }
  const blocked = '--block-rpcs=guest-fsfreeze-freeze,guest-fsfreeze-thaw'
  const args = ['--method', 'unix-listen', '--path', socket, '--statedir', dir, blocked]
  const agent = spawn(program, args, { ...owner, stdio: 'inherit' })
  try {
    await until('the agent', () => existsSync(socket))
    const guest = { ...identifyProcess(agent.pid!)!, ...owner, devices: [], agent: { socket } }
    const { signal } = new AbortController()
    const frozen = whileGuestsFrozen([guest], signal, async () => assert.unreachable())
    assert.match((await failure(frozen, 'conflict')).why!, 'guest-fsfreeze-freeze')
    const isRunning = () =>
      tool('pgrep', '-f', `guest-guard.*"pid":${guest.pid},`).then(Boolean, () => false)
    await until('the end of the guard', async () => !(await isRunning()))
  } finally {
    agent.kill('SIGKILL')
    rmSync(dir, { recursive: true })
  }
})

test.run()
