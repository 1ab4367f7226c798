// Compares the journal of the long tests with the checkout. `--resume` runs what this module finds, and a
// release needs it to find no test of the gate.
import { spawnSync } from 'node:child_process'
import { portableDigest, settingsIn, type Test } from './inputs/cache.ts'
import { type Digests, digestNameOf } from './inputs/digests.ts'
import type { Entry, Journal } from './journal.ts'

/** Why a long test has to run. `stale` means that it has passed, but with other inputs. */
export type Reason = 'missing' | 'failed' | 'skipped' | 'stale'

const dayMs = 86_400_000

/** Lists those of `tests` that have no pass in `journal` for the present files and the settings in `env`. */
export function pendingTests<T extends Test>(
  digests: Digests,
  journal: Journal,
  tests: readonly T[],
  env: NodeJS.ProcessEnv,
): { test: T; reason: Reason }[] {
  const entries = journal.entries()
  return tests.flatMap(test => {
    const reason = whyPending(entries.get(test.name), portableDigest(digests, test, env))
    return reason ? [{ test, reason }] : []
  })
}

/** Formats a line for each of `tests`: whether its last result still counts, and its age at `nowMs`. */
export function resultAges(
  digests: Digests,
  journal: Journal,
  tests: readonly Test[],
  nowMs: number,
): string[] {
  const entries = journal.entries()
  return tests.map(test => {
    const entry = entries.get(test.name)
    const state = whyPending(entry, portableDigest(digests, test, {})) ?? 'current'
    const start = `${state.padEnd(7)}  ${test.name}`
    if (!entry) return start
    const days = Math.floor((nowMs - Date.parse(entry.date)) / dayMs)
    const age = `${days} ${days === 1 ? 'day' : 'days'} old`
    return `${start}: ${age}, from ${entry.commit}, examines ${digestNameOf(test.name)}`
  })
}

function whyPending(entry: Entry | undefined, digest: string): Reason | undefined {
  if (!entry) return 'missing'
  if (entry.outcome !== 'passed') return entry.outcome
  return entry.inputs === digest ? undefined : 'stale'
}

/** Warns of what keeps the passes of a run in `root` with `env` from counting in a clean checkout. */
export function recordingWarnings(root: string, env: NodeJS.ProcessEnv): string[] {
  const args = ['ls-files', '--others', '--exclude-standard', '--directory', '--no-empty-directory']
  const { stdout } = spawnSync('git', args, { cwd: root, encoding: 'utf8' })
  const untracked = stdout?.match(/.+/g) ?? []
  return [
    ...settingsIn(env).map(name => `${name} is set; passes with it do not count for a release`),
    ...untracked.map(path => `${path} is untracked but may be an input; commit or remove it`),
  ].map(text => `warning: ${text}`)
}
