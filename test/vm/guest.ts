// Runs the scripts in test/vm/scripts in a QEMU guest, through test/vm/run. All tests in this
// directory use it.
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { clippyEnv } from '../../scripts/testing/clippy.ts'

const guestLimitSeconds = 540
/** The exit code of a test file that cannot run here. Its last output line gives the reason. */
const skipExitCode = 77

/** The repository's top directory. */
export const root = join(import.meta.dirname, '..', '..')

/** The program that starts a guest. */
export const runPath = join(root, 'test', 'vm', 'run')

/** Skips the test file unless this machine can start a guest. */
export function requireGuest(): void {
  const reason = whyNoGuest()
  if (!reason) return
  console.log(reason)
  process.exit(skipExitCode)
}

/** Returns the reason why this machine cannot start a guest, or undefined if it can. */
export function whyNoGuest(): string | undefined {
  if (process.getuid?.() !== 0) return 'a guest needs root: it shares the root directory'
  if (process.arch !== 'x64') return 'guests are x86-64'
  if (!existsSync('/usr/bin/apt-get')) return 'the guest kernel is downloaded with apt-get'
  return undefined
}

/** Installs additional Debian packages on the host, whose root directory the guest shares. */
export function preparePackages(...packages: string[]): void {
  execFileSync(join(root, 'test', 'vm', 'prepare'), packages, { stdio: 'pipe' })
}

/** Builds a Cargo example that a guest script runs, and returns its path. */
export function buildExample(name: string): string {
  // The whole workspace and the environment of the Rust tests, so that nothing is recompiled.
  const args = ['build', '--quiet', '--workspace', '--example', name]
  execFileSync('cargo', args, { cwd: join(root, 'native'), stdio: 'inherit', env: clippyEnv() })
  const target = process.env.CARGO_TARGET_DIR ?? join(root, 'native', 'target')
  return join(target, 'debug', 'examples', name)
}

/** Returns the path of the control client for scripts/shoal-lib.sh. $SHOAL_VM_PEER overrides it. */
export function peerClient(): string {
  return process.env.SHOAL_VM_PEER ?? buildExample('data-peer')
}

/** The resources and arguments of a guest. */
export interface GuestOptions {
  limitSeconds?: number
  memoryMib?: number
  /** One CPU is cheaper to emulate than the default of two. */
  cpus?: number
  /** Print the output as it arrives, instead of returning it. */
  isVerbose?: boolean
  /** Use one CPU whose clock advances by a nanosecond per instruction. */
  countsInstructions?: boolean
  /** Slow the clock down with the emulation, so that no timeout depends on the load of the host. */
  isPaced?: boolean
  /** Options for QEMU that add devices. */
  devices?: string[]
  /** An ext4 image that keeps the guest's writes for the next guest. */
  keptImage?: string
  /** Arguments for the script. */
  args?: string[]
}

/** Runs a script in a new guest with `env` set, and returns its output. Throws if it fails. */
export function runInGuest(
  script: string,
  env: Record<string, string>,
  options: GuestOptions = {},
): string {
  const stdio = options.isVerbose ? 'inherit' : 'pipe'
  const result = spawnSync(runPath, runArguments(script, env, options), { encoding: 'utf8', stdio })
  const output = `${result.stdout ?? ''}${result.stderr ?? ''}`
  if (result.status !== 0) throw new Error(`${script} ended with ${result.status}\n${output}`)
  return output
}

/** Returns the arguments with which `runPath` runs a script in a new guest with `env` set. */
export function runArguments(
  script: string,
  env: Record<string, string>,
  options: GuestOptions,
): string[] {
  const { limitSeconds = guestLimitSeconds, memoryMib = 2048, cpus = 2, args = [] } = options
  const pairs = Object.entries(env).flatMap(([name, value]) => ['--env', `${name}=${value}`])
  const sizes = [
    '--limit',
    String(limitSeconds),
    '--memory',
    String(memoryMib),
    '--cpus',
    String(cpus),
  ]
  const clock = options.countsInstructions ? ['--icount'] : []
  const pace = options.isPaced ? ['--paced'] : []
  const devices = (options.devices ?? []).flatMap(device => ['--qemu', device])
  const kept = options.keptImage ? ['--keep', options.keptImage] : []
  return [script, ...sizes, ...clock, ...pace, ...kept, ...devices, ...pairs, '--', ...args]
}
