// The long forms of what counts states, optimized: crash states of the store and of the consensus log,
// hundreds of thousands each, and all orders of small configurations of the replication.
import { join } from 'node:path'
import { countTests } from './cargo.ts'
import { runLimited } from './process.ts'
import { failedOne, type Result } from './result.ts'

const storeEffort = 20

interface Subject {
  name: string
  /** Which tests, as cargo takes them. */
  tests: string[]
  /** The word behind a number of states that a test prints. */
  unit: string
  statesMin: number
  limitMs: number
}

const crashed = { unit: 'crash states', statesMin: 100_000, limitMs: 40 * 60_000 }
export const crashes: Subject[] = [
  { name: 'store', tests: ['-p', 'shoal-store', 'tests::'], ...crashed },
  { name: 'consensus log', tests: ['-p', 'shoal-meta', 'crash_states'], ...crashed },
]

export const searches: Subject[] = [
  {
    name: 'replication',
    tests: ['-p', 'shoal-sim', '--test', 'search', '--test', 'mutants'],
    unit: 'states in all orders',
    statesMin: 1_000_000,
    limitMs: 120 * 60_000,
  },
]

export async function* runStates(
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
  const name = `${subject.name} (${states} ${unit})`
  const { passed, failed } = countTests(run.output)
  if (run.timedOut || (run.code !== 0 && failed === 0)) return failedOne(name, run.ms, run.output)
  const tooFew = !filter && states < statesMin ? 1 : 0
  const detail = tooFew ? `${run.output}\nfewer than ${statesMin} ${unit}` : run.output
  return { name, passed, failed: failed + tooFew, skipped: [], ms: run.ms, detail }
}
