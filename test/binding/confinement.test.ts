// Tests the confinement of a real data process: what it is refused, that a serving process has it in every
// thread, and that it still runs where the kernel lacks a layer.
import { spawnSync } from 'node:child_process'
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../src/common/clock.ts'
import { dataProgram } from '../../src/common/data-program.ts'
import { identifyProcess } from '../../src/common/os/process-identity.ts'
import { peerPaths } from '../../src/common/paths.ts'
import { withGrants } from '../../src/disk/grants.ts'
import type { ConfinementAttempt } from '../../src/services/doctor/attempts.ts'
import { startBareDataProcess } from '../helpers/bare-data-process.ts'
import { withoutSystemCalls } from '../helpers/faults/system-calls.ts'
import { dataConfig } from '../helpers/fixtures/data-config.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'

const test = suite('confinement')
const landlockCalls = [444, 446] as const
const seccompCall = process.arch === 'x64' ? 317 : 277
let dir: string
let configPath: string
const peerDir = () => join(dir, 'peer')

test.before.each(() => {
  dir = fs.mkdtempSync(join(tmpdir(), 'shoal-confined-'))
  configPath = join(dir, 'data.json')
  fs.mkdirSync(peerDir())
  fs.writeFileSync(configPath, JSON.stringify({ ...dataConfig(peerDir()), listen: 'localhost:0' }))
})
test.after.each(() => fs.rmSync(dir, { recursive: true }))

function check(prefix: string[] = []) {
  const [program, ...args] = [...prefix, dataProgram, '--check', configPath]
  const { status, stdout, stderr } = spawnSync(program!, args, { encoding: 'utf8' })
  assert.is(status, 0, stderr)
  // An attempt that was not refused has created this.
  fs.rmSync(join(dir, 'data.new'), { force: true })
  const attempts: ConfinementAttempt[] = JSON.parse(stdout)
  const allowed = attempts.filter(one => !one.is_refused)
  return { attempts, allowed, missing: [...new Set(allowed.map(one => one.layer))], log: stderr }
}

const start = (prefix: string[] = []) => startBareDataProcess(configPath, peerDir(), prefix)

test('every forbidden operation fails, and a refused system call is logged', () => {
  const { attempts, allowed, log } = check()
  assert.equal(allowed, [])
  assert.equal(
    [...new Set(attempts.map(one => one.layer))],
    ['capabilities', 'landlock', 'broker', 'seccomp', 'rings'],
  )
  assert.match(log, /WARN refused a system call of the data process number=\d+ /)
})

test('a kernel without Landlock or seccomp runs the process, and the check names the layer', async () => {
  assert.equal(check(withoutSystemCalls(...landlockCalls, 'ENOSYS')).missing, ['landlock'])
  const withoutSeccomp = withoutSystemCalls(seccompCall, seccompCall, 'ENOSYS')
  const { attempts, allowed, missing } = check(withoutSeccomp)
  assert.equal(missing, ['seccomp'])
  // No attempt passes by itself, except that a kernel may be built without BPF.
  assert.ok(allowed.length >= attempts.filter(one => one.layer === 'seccomp').length - 1)
  const { pid, kill } = await start([
    ...withoutSeccomp,
    ...withoutSystemCalls(...landlockCalls, 'ENOSYS'),
  ])
  assert.match(await kill(pid), /confinement: landlock.*\n.*confinement: seccomp/)
})

test('a serving process is confined in every thread, and needs a grant for a new file', async () => {
  const { client, pid, broker, cleanup, kill } = await start()
  let log: string
  try {
    const path = join(dir, 'disk')
    const disk = { path, size: 2 ** 24, class: 'ssd', wipe: true, existing: false } as const
    const add = () => client.request('disk.add', disk)
    assert.match(await add().catch(thrown => thrown.message), /cannot create .*Permission denied/)
    assert.not(fs.existsSync(path))
    const { grantDir } = peerPaths(peerDir())
    await withGrants(grantDir, [path], add)
    assert.equal(fs.readdirSync(grantDir), [])
    const isOpen = async () =>
      (await client.request('disk.list', {}))[0]?.state === 'open' || undefined
    assert.ok(await poll(hangGuardMs, 20, isOpen))

    // SYS_ADMIN, IPC_LOCK, NET_BIND_SERVICE and DAC_READ_SEARCH.
    const kept = (1n << 21n) | (1n << 14n) | (1n << 10n) | (1n << 2n)
    assert.is(fs.readFileSync(`/proc/${cleanup}/comm`, 'utf8'), 'shoal-cleanup\n')
    // The cleanup process shares the memory, so it counts as a thread.
    for (const thread of [...fs.readdirSync(`/proc/${pid}/task`), cleanup]) {
      const status = await fs.promises.readFile(`/proc/${thread}/status`, 'utf8').catch(() => '')
      // A short-lived thread may have ended.
      if (status === '') continue
      assert.match(status, /NoNewPrivs:\t1\nSeccomp:\t2\n/)
      assert.is(BigInt(`0x${/CapPrm:\t(\w+)/.exec(status)![1]}`) & ~kept, 0n)
    }
  } finally {
    log = await kill(pid)
  }
  assert.not.match(log, /refused a system call|confinement/)
  for (const child of [broker, cleanup])
    assert.ok(await poll(hangGuardMs, 20, () => !identifyProcess(child) || undefined))
})

test('the process shuts down if its broker is killed, so that both are restarted', async () => {
  const { broker, kill } = await start()
  assert.match(await kill(broker), /ERROR the broker or the cleanup process has exited/)
})

test.run()
