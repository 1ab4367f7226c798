// The `crash` and `search` stages of the long tier. They run the state-space tests at full size in
// a release build: crash enumeration for the store and the Raft log, and exhaustive search for the
// replication protocol. A run that covers too few states fails.
import { join } from 'node:path'
import { countTests } from './cargo.ts'
import { runLimited } from './process.ts'
import { failedOne, type Result } from './result.ts'

const storeEffort = 20

/** One state space, with the tests that cover it. */
export interface Subject {
  name: string
  /** Arguments that select the tests for `cargo test`, starting with `-p CRATE`. */
  tests: string[]
  /** The words that follow a state count in the tests' output. */
  unit: string
  statesMin: number
  limitMs: number
}

const crashed = { unit: 'crash states', statesMin: 100_000, limitMs: 180 * 60_000 }
/** The subjects of the `crash` stage. */
export const crashEnumerations: Subject[] = [
  { name: 'crash store', tests: ['-p', 'shoal-store', 'tests::'], ...crashed },
  { name: 'crash consensus log', tests: ['-p', 'shoal-meta', 'crash_states'], ...crashed },
]

/** The subjects of the `search` stage. */
export const searches: Subject[] = [
  {
    name: 'search replication',
    tests: ['-p', 'shoal-sim', '--tests'],
    unit: 'states in all orders',
    statesMin: 1_000_000,
    limitMs: 180 * 60_000,
  },
]

/**
 * Yields one result per subject. `filter` selects tests by name and waives the minimum state count.
 */
export async function* runStateSpaces(
  root: string,
  subjects: Subject[],
  filter: string | undefined,
): AsyncGenerator<Result> {
  for (const subject of subjects) yield await runSubject(root, subject, filter)
}

async function runSubject(
  root: string,
  subject: Subject,
  filter: string | undefined,
): Promise<Result> {
  const { unit, statesMin, limitMs } = subject
  const tests = filter ? [...subject.tests.slice(0, 2), filter] : subject.tests
  const args = ['test', '--release', '--locked', ...tests, '--', '--nocapture']
  const run = await runLimited('cargo', args, {
    limitMs,
    cwd: join(root, 'native'),
    env: { ...process.env, SHOAL_STORE_EFFORT: String(storeEffort), SHOAL_SIM_LONG: '1' },
  })
  const counts = [...run.output.matchAll(new RegExp(`(\\d+) ${unit}`, 'g'))]
  const states = counts.reduce((sum, [, count]) => sum + Number(count), 0)
  // A filtered run has another name, so that it is not recorded as a run of the whole subject.
  const name = filter ? `${subject.name}: ${filter}` : subject.name
  const { passed, failed } = countTests(run.output)
  if (run.timedOut || (run.code !== 0 && failed === 0)) return failedOne(name, run.ms, run.output)
  const tooFew = !filter && states < statesMin ? 1 : 0
  const detail = tooFew ? `${run.output}\nfewer than ${statesMin} ${unit}` : run.output
  const coverage = `${states} ${unit}`
  const tally = { passed, failed: failed + tooFew, skipped: [] }
  return { name, ...tally, ms: run.ms, detail, coverage, build: 'release' }
}
