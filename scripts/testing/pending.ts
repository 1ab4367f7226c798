// Compares the journal of the long tier with the checkout. `--resume` runs what this module finds, and a
// release needs it to find nothing that `blocksRelease`.
import { spawnSync } from 'node:child_process'
import { portableDigest, settingsIn, type Test } from './inputs/cache.ts'
import { InputRules } from './inputs/rules.ts'
import { Tree } from './inputs/tree.ts'
import type { Journal, Reason } from './journal.ts'

/** Lists those of `tests` that have no pass in `journal` for the files of `root` and the settings in `env`. */
export function pendingTests(
  root: string,
  journal: Journal,
  tests: readonly Test[],
  env: NodeJS.ProcessEnv,
): { test: Test; reason: Reason }[] {
  const tree = Tree.read(root)
  const rules = tree && new InputRules(tree)
  return tests.flatMap(test => {
    const inputs = rules?.inputsOf(test.subject)
    // A machine that could hide no file from the test has recorded the digest of all files.
    const views = tree && inputs ? [inputs, tree.files] : []
    const digests = views.map(files => portableDigest(tree!, test, files, env))
    const reason = journal.whyPending(test.name, digests)
    return reason ? [{ test, reason }] : []
  })
}

/** Only the tests in `e2e/manual` may be skipped, because no registry has the software that they need. */
export function blocksRelease({ test, reason }: { test: Test; reason: Reason }): boolean {
  return reason !== 'skipped' || !test.name.startsWith('e2e/manual/')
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
