// Runs one uvu test file in its own process and parses its summary. It also fails three mistakes
// that uvu accepts: a missing `.run()`, a leftover `.only`, and an open handle that prevents exit.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Finished, runLimited } from './process.ts'
import { failedOne, type Result } from './result.ts'

/**
 * Exit code of a test file that cannot run on this machine. Its last output line gives the reason.
 */
export const skipExitCode = 77

const summaryPattern = /Total:\s+(\d+)\s+Passed:\s+(\d+)\s+Skipped:\s+(\d+)/

/**
 * Lets the test files share the work of stripping types and compiling. Unlike `NODE_COMPILE_CACHE`, this
 * option does not reach the programs under test, which have their own cache.
 */
const cacheDir = join(import.meta.dirname, '../../node_modules/.cache/tests')
const enableCache = `import { enableCompileCache } from 'node:module'; enableCompileCache(${JSON.stringify(cacheDir)})`
const cacheOption = `--import=data:text/javascript,${encodeURIComponent(enableCache)}`

/** A test file to run. `name` labels the result, and `root` is the working directory. */
export interface UvuFile {
  name: string
  path: string
  limitMs: number
  root: string
  /** A wrapper command with its arguments, such as `unshare`. */
  prefix?: readonly string[]
  /** A file that receives the output as it arrives. */
  logPath?: string | undefined
}

/** Runs the file. Crashes and timeouts are reported as a failed result. */
export async function runUvuFile(file: UvuFile): Promise<Result> {
  const fault = staticFault(readFileSync(file.path, 'utf8'))
  if (fault) return failedOne(file.name, { ms: 0, cpuMs: 0 }, fault)
  const [command, ...args] = [...(file.prefix ?? []), process.execPath, cacheOption, file.path]
  const run = await runLimited(command!, args, {
    limitMs: file.limitMs,
    logPath: file.logPath,
    cwd: file.root,
    env: { ...process.env, NO_COLOR: '1', FORCE_COLOR: '0' },
    isDone: output => summaryPattern.test(output),
  })
  const output = run.output
  const counted = summaryPattern.exec(output)
  if (run.code === skipExitCode && !counted) {
    const reason = output.trimEnd().split('\n').at(-1) || 'no reason was given'
    const skipped = [{ name: file.name, reason }]
    return { ...failedOne(file.name, run, output), failed: 0, skipped }
  }
  if (run.timedOut) {
    const why = counted
      ? 'did not end after its summary: something holds it open'
      : `hit its limit of ${file.limitMs / 1000} s`
    return failedOne(file.name, run, `${output}\n${file.name} ${why}`)
  }
  if (!counted) return failedOne(file.name, run, `${output}\n${file.name} printed no summary`)
  return tally(file.name, counted, run)
}

function tally(name: string, counted: RegExpExecArray, run: Finished): Result {
  const { code, ms, cpuMs, output } = run
  const [total, passed, skipped] = counted.slice(1).map(Number) as [number, number, number]
  if (total === 0) return failedOne(name, run, `${output}\n${name} ran no test`)
  if (skipped > 0) return failedOne(name, run, `${output}\n${name} skips tests by itself`)
  const failed = Math.max(total - passed, code === 0 ? 0 : 1)
  return { name, passed, failed, skipped: [], ms, cpuMs, detail: output }
}

/** Describes a mistake that would keep tests in `source` from running, if there is one. */
export function staticFault(source: string): string | undefined {
  if (!/\.run\(\)/.test(source))
    return 'the file never calls .run(), so none of its tests would run'
  if (/\.only\(/.test(source)) return 'the file uses .only, which hides its other tests'
  if (/\.skip\(/.test(source)) return 'the file uses .skip; fix the test or remove it'
  return undefined
}
