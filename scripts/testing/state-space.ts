// The `crash` and `search` stages of the long tier. They run the state-space tests at full size in
// a release build: crash enumeration for the store and the Raft log, and exhaustive search for the
// replication protocol. A run that covers too few states fails.
import { buildTests, type Compiled, crateTest, runPrograms } from './cargo.ts'
import type { Result } from './result.ts'

const storeEffort = 20

/** One state space, with the tests that cover it. */
export interface Subject {
  name: string
  /** The folder name of the crate. */
  crate: string
  /** A substring of the paths of its tests. */
  tests: string
  /** The words that follow a state count in the tests' output. */
  unit: string
  statesMin: number
  limitMs: number
}

const crashed = { unit: 'crash states', statesMin: 100_000, limitMs: 180 * 60_000 }
/** The subjects of the `crash` stage. */
export const crashEnumerations: Subject[] = [
  { name: 'crash store', crate: 'store', tests: 'tests::', ...crashed },
  { name: 'crash consensus log', crate: 'meta', tests: 'crash_states', ...crashed },
]

/** The subjects of the `search` stage. */
export const searches: Subject[] = [
  {
    name: 'search replication',
    crate: 'sim',
    tests: '',
    unit: 'states in all orders',
    statesMin: 1_000_000,
    limitMs: 180 * 60_000,
  },
]

/**
 * Builds the tests of `subject`, or returns a failure. `filter` selects tests by name and waives the
 * minimum state count.
 */
export async function compileStateSpace(
  root: string,
  subject: Subject,
  filter: string | undefined,
): Promise<Compiled | Result> {
  // A filtered run has another name, so that it is not recorded as a run of the whole subject.
  const name = filter ? `${subject.name}: ${filter}` : subject.name
  const build = ['test', '--no-run', '--release', '--tests', '-p', `shoal-${subject.crate}`]
  const programs = await buildTests(root, name, build, process.env)
  if (!Array.isArray(programs)) return programs
  const test = { ...crateTest(subject.crate, name), programs: programs.map(one => one.path) }
  const options = {
    args: [filter ?? subject.tests, '--nocapture'],
    env: { SHOAL_STORE_EFFORT: String(storeEffort), SHOAL_SIM_LONG: '1' },
    limitMs: subject.limitMs,
  }
  const statesMin = filter ? 0 : subject.statesMin
  return {
    test,
    launch: async run =>
      withCoverage(await runPrograms(run, root, test, options), subject.unit, statesMin),
  }
}

/** Adds the number of states that the output reports, and a failure if they are fewer than `statesMin`. */
export function withCoverage(result: Result, unit: string, statesMin: number): Result {
  const counts = [...result.detail.matchAll(new RegExp(`(\\d+) ${unit}`, 'g'))]
  const states = counts.reduce((sum, [, count]) => sum + Number(count), 0)
  const covered: Result = { ...result, coverage: `${states} ${unit}`, build: 'release' }
  if (states >= statesMin) return covered
  const detail = `${result.detail}\nfewer than ${statesMin} ${unit}`
  return { ...covered, failed: result.failed + 1, detail }
}
