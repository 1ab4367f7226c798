// The results that test stages return, and their formatting.

/** A test that could not run on this machine. */
export interface Skip {
  name: string
  reason: string
}

/** A kind of Rust build. A checked build has debug assertions and little optimization. */
export type Build = 'release' | 'checked'

/** The outcome of one test file, crate or tool. `ms` is its elapsed time. */
export interface Result {
  name: string
  passed: number
  failed: number
  skipped: Skip[]
  ms: number
  /** Printed when something failed. */
  detail: string
  /** Printed after `detail`. */
  advice?: string
  /** What a search covered, such as `120000 crash states`. */
  coverage?: string
  /** Set by the tests that build their own programs. The others test the addon. */
  build?: Build
  /** The test did not run, because it has passed before with the same inputs. */
  isCached?: boolean
  /** The portable digest of the inputs with which it has passed, if they stayed unchanged meanwhile. */
  inputs?: string
  /** The file or folder whose change during the run makes a recorded pass stale. */
  changed?: string
}

const detailLinesMax = 120

/** The result of a check that counts as a single test and passed. */
export function passedOne(name: string, ms: number): Result {
  return { name, passed: 1, failed: 0, skipped: [], ms, detail: '' }
}

/** The result of a check that counts as a single test and failed. */
export function failedOne(name: string, ms: number, detail: string): Result {
  return { name, passed: 0, failed: 1, skipped: [], ms, detail }
}

/** Formats the line that the runner prints for each result. */
export function line(result: Result): string {
  const mark = result.failed > 0 ? 'FAIL' : result.skipped.length > 0 ? 'skip' : 'ok  '
  const counts = `${result.passed} passed${result.failed > 0 ? `, ${result.failed} failed` : ''}`
  const name = result.coverage ? `${result.name} (${result.coverage})` : result.name
  const time = result.isCached ? 'cached' : `${(result.ms / 1000).toFixed(1)} s`
  const stale = result.changed ? `  stale: "${result.changed}" changed during the run` : ''
  return `${mark}  ${name}  ${counts}  ${time}${stale}`
}

/** Formats the last lines of a failed result's output. */
export function detailTail(result: Result): string {
  const lines = result.detail.trimEnd().split('\n')
  const tail = lines.slice(-detailLinesMax).map(text => `      ${text}`)
  if (lines.length > detailLinesMax)
    tail.unshift(`      ... ${lines.length - detailLinesMax} lines before`)
  if (result.advice) tail.push(`      ${result.advice}`)
  return tail.join('\n')
}

/** Formats the closing line of a run. */
export function summary(results: Result[]): string {
  const passed = results.reduce((sum, one) => sum + one.passed, 0)
  const failed = results.reduce((sum, one) => sum + one.failed, 0)
  const skipped = results.reduce((sum, one) => sum + one.skipped.length, 0)
  return `${passed} passed, ${failed} failed${skipped > 0 ? `, ${skipped} skipped` : ''}`
}

/** Turns skipped tests into failures. CI must run every test. */
export function withoutSkips(result: Result): Result {
  if (result.skipped.length === 0) return result
  const reasons = result.skipped.map(skip => `${skip.name} was skipped: ${skip.reason}`).join('\n')
  return {
    ...result,
    failed: result.failed + result.skipped.length,
    skipped: [],
    detail: `${result.detail}\nnothing may be skipped in CI\n${reasons}`,
  }
}
