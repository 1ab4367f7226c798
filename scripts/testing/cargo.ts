// The `rust` stage: builds and lints the workspace, then runs each crate's test programs.
import { readdirSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { clippyEnv } from './clippy.ts'
import type { Test } from './inputs/cache.ts'
import { runLimited } from './process.ts'
import { failedOne, type Result, type Skip } from './result.ts'
import { rustTestArgs, type Tier } from './tiers.ts'

const buildLimitMs = 120 * 60_000
const programLimitMs = 30 * 60_000

/** A compiled test executable and the crate that it belongs to. */
interface TestProgram {
  crate: string
  path: string
}

/** A test that is ready to run. It starts each of its programs with `run`. */
export interface Compiled {
  test: CrateTest
  launch: (run: typeof runLimited) => Promise<Result>
}

/**
 * Returns the tests of the crates that `isSelected` accepts, or a failure if the build or a lint
 * fails. The workspace is built as a whole, because building crate by crate would recompile
 * dependencies with different features.
 */
export async function compileCrates(
  root: string,
  tier: Tier,
  isSelected: (crate: string) => boolean,
): Promise<Compiled[] | Result> {
  const selected = crates(root).filter(isSelected)
  if (selected.length === 0) return []
  // This includes the addon and the examples that the guest tests run.
  const args = ['build', '--workspace', '--lib', '--bins', '--tests', '--examples']
  const programs = await buildTests(root, 'rust build', args, clippyEnv())
  if (!Array.isArray(programs)) return programs
  return selected.flatMap(crate => {
    const testArgs = rustTestArgs(tier, crate)
    if (!testArgs) return []
    const paths = programs.filter(one => one.crate === crate).map(one => one.path)
    const test = { ...crateTest(crate), variant: testArgs.join(' '), programs: paths }
    const options = { args: testArgs, env: {}, limitMs: programLimitMs * (tier === 'long' ? 4 : 1) }
    return { test, launch: run => runPrograms(run, root, test, options) } satisfies Compiled
  })
}

/** Runs cargo with `args`. Returns the test programs, or a failure that is called `name`. */
export async function buildTests(
  root: string,
  name: string,
  args: string[],
  env: NodeJS.ProcessEnv,
): Promise<TestProgram[] | Result> {
  // Without --quiet, a progress message could land in the middle of a JSON line.
  const options = ['--locked', '--quiet', '--message-format=json-render-diagnostics']
  const limits = { limitMs: buildLimitMs, cwd: join(root, 'native'), env }
  const build = await runLimited('cargo', [...args, ...options], limits)
  const diagnostics = build.output.split('\n').filter(line => !line.startsWith('{"reason":'))
  if (build.code !== 0) return failedOne(name, build.ms, diagnostics.join('\n'))
  const programs = testPrograms(build.output)
  return programs.length > 0 ? programs : failedOne(name, build.ms, 'there is no test program')
}

/** Lists the folder names of the workspace's crates. */
export function crates(root: string): string[] {
  return readdirSync(join(root, 'native/crates')).sort()
}

/** A test that consists of programs of one crate. */
export type CrateTest = Test & { subject: { crate: string } }

/** Describes the tests of a crate before they are built. */
export function crateTest(crate: string, name = `rust ${crate}`): CrateTest {
  return { name, subject: { crate }, variant: '', programs: [] }
}

/** Extracts the test executables from the JSON messages of `cargo build`. */
export function testPrograms(output: string): TestProgram[] {
  return output.split('\n').flatMap(line => {
    if (!line.startsWith('{"reason":"compiler-artifact"')) return []
    const { manifest_path, executable, profile } = JSON.parse(line) as {
      manifest_path: string
      executable: string | null
      profile: { test: boolean }
    }
    if (executable === null || !profile.test) return []
    return [{ crate: basename(dirname(manifest_path)), path: executable }]
  })
}

/** Runs the programs of `test` in turn, each for at most `limitMs`. `env` holds additional variables. */
export async function runPrograms(
  runProgram: typeof runLimited,
  root: string,
  { name, subject, programs }: CrateTest,
  { args, env: added, limitMs }: { args: string[]; env: NodeJS.ProcessEnv; limitMs: number },
): Promise<Result> {
  const cwd = join(root, 'native/crates', subject.crate)
  const env = { ...process.env, ...added, CARGO_MANIFEST_DIR: cwd }
  const result: Result = {
    name,
    passed: 0,
    failed: 0,
    skipped: [],
    ms: 0,
    detail: '',
    build: 'checked',
  }
  for (const program of programs) {
    const run = await runProgram(program, args, { limitMs, cwd, env })
    const { passed, failed, ignored } = countTests(run.output)
    // A program that crashes or times out prints no summary. Count that as one failure.
    const crashed = run.code !== 0 && failed === 0 ? 1 : 0
    result.passed += passed
    result.failed += failed + crashed
    result.skipped.push(...ignored)
    result.ms += run.ms
    result.detail += run.output
    if (run.timedOut) result.detail += `\nhit its time limit after ${Math.round(run.ms / 1000)} s`
  }
  return result
}

/** Sums the summary lines of Rust's test harness in `output`. */
export function countTests(output: string): { passed: number; failed: number; ignored: Skip[] } {
  let passed = 0
  let failed = 0
  for (const match of output.matchAll(/^test result: \w+\. (\d+) passed; (\d+) failed;/gm)) {
    passed += Number(match[1])
    failed += Number(match[2])
  }
  const ignored = [...output.matchAll(/^test (\S+).* \.\.\. ignored(?:, (.*))?$/gm)].map(match => ({
    name: match[1]!,
    reason: match[2] ?? 'ignored without a reason',
  }))
  return { passed, failed, ignored }
}
