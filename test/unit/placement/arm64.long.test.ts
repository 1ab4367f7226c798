// Runs the Rust golden tests of placement on arm64: natively on an arm64 machine, and otherwise
// under QEMU, for which it installs a cross compiler.
import { execFileSync } from 'node:child_process'
import { arch } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { installedProgram } from '../../helpers/debian.ts'

const target = 'aarch64-unknown-linux-gnu'
const linker = '/usr/bin/aarch64-linux-gnu-gcc'
const emulator = '/usr/bin/qemu-aarch64-static'
const native = join(import.meta.dirname, '../../../native')
/** The arm64 libraries that Debian's cross compiler installs. */
const sysroot = '/usr/aarch64-linux-gnu'
const tests = ['placement_hash_golden', 'placement_shards_golden']
const limitMs = 500_000

const golden = suite('placement golden files on arm64')

function installCrossTools(): void {
  installedProgram('qemu-user-static', emulator)
  installedProgram('gcc-aarch64-linux-gnu', linker)
  installedProgram('libc6-dev-arm64-cross', join(sysroot, 'lib/crt1.o'))
  execFileSync('rustup', ['target', 'add', target], { cwd: native, stdio: 'pipe' })
}

function environment(): NodeJS.ProcessEnv {
  if (arch() === 'arm64') return process.env
  return {
    ...process.env,
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER: linker,
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER: `${emulator} -L ${sysroot}`,
  }
}

golden('the PG hash and the shard rotation match the golden files', () => {
  if (arch() !== 'arm64') installCrossTools()
  const args = ['test', '--locked', '-p', 'shoal-types', '--target', target]
  const output = execFileSync('cargo', [...args, ...tests.flatMap(name => ['--test', name])], {
    cwd: native,
    env: environment(),
    encoding: 'utf8',
    timeout: limitMs,
    stdio: 'pipe',
  })
  const passed = [...output.matchAll(/test result: ok\. (\d+) passed/g)].map(([, n]) => Number(n))
  assert.is(passed.length, tests.length, output)
  assert.ok(
    passed.every(count => count > 0),
    output,
  )
})

golden.run()
