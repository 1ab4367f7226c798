// The `rust` stage: builds and lints the workspace, then runs each crate's test programs.
import { readdirSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import type { Background } from './background.ts'
import { clippyEnv } from './clippy.ts'
import type { Cache } from './inputs/cache.ts'
import { prefixed, runLimited } from './process.ts'
import { failedOne, type Result, type Skip } from './result.ts'
import { runsInBackground, rustTestArgs, type Tier } from './tiers.ts'

const buildLimitMs = 30 * 60_000
const programLimitMs = 15 * 60_000

/** A compiled test executable and the crate that it belongs to. */
interface TestProgram {
  crate: string
  path: string
}

/**
 * Yields one result per crate that `isSelected` accepts, or one failure if the build or a lint
 * fails. The workspace is built as a whole, because building crate by crate would recompile
 * dependencies with different features. `background` runs and reports the crates that only compute.
 */
export async function* runCargo(
  root: string,
  tier: Tier,
  isSelected: (crate: string) => boolean,
  background: Background,
  cache: Cache,
): AsyncGenerator<Result> {
  const selected = crates(root).filter(isSelected)
  if (selected.length === 0) return
  const cwd = join(root, 'native')
  // Without --quiet, a progress message could land in the middle of a JSON line.
  const format = ['--quiet', '--message-format=json-render-diagnostics']
  // This includes the addon and the examples that the guest tests run.
  const targets = ['--lib', '--bins', '--tests', '--examples']
  const args = ['build', '--workspace', ...targets, '--locked', ...format]
  const env = clippyEnv()
  const build = await runLimited('cargo', args, { limitMs: buildLimitMs, cwd, env })
  const diagnostics = build.output.split('\n').filter(line => !line.startsWith('{"reason":'))
  if (build.code !== 0) return yield failedOne('rust build', build.ms, diagnostics.join('\n'))
  const programs = testPrograms(build.output)
  if (programs.length === 0) {
    return yield failedOne('rust build', build.ms, 'there is no test program')
  }
  for (const crate of selected) {
    const testArgs = rustTestArgs(tier, crate)
    if (!testArgs) continue
    const paths = programs.filter(one => one.crate === crate).map(one => one.path)
    const name = crateResultName(crate)
    const test = { name, subject: { crate }, variant: testArgs.join(' '), programs: paths }
    const job = (run: typeof runLimited) =>
      cache.run(test, prefix =>
        runCrate(prefixed(prefix, run), join(cwd, 'crates', crate), crate, paths, testArgs),
      )
    if (runsInBackground(tier, crate) && !cache.find(test)) background.add(job)
    else yield await job(runLimited)
  }
}

/** Lists the folder names of the workspace's crates. */
export function crates(root: string): string[] {
  return readdirSync(join(root, 'native/crates')).sort()
}

/** The name of a crate's result. */
export function crateResultName(crate: string): string {
  return `rust ${crate}`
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

async function runCrate(
  runProgram: typeof runLimited,
  cwd: string,
  crate: string,
  programs: string[],
  args: string[],
): Promise<Result> {
  const name = crateResultName(crate)
  const env = { ...process.env, CARGO_MANIFEST_DIR: cwd }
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
    const run = await runProgram(program, args, { limitMs: programLimitMs, cwd, env })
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
