// Decides whether a test has to run, runs it with only its inputs in view, and records that it has passed.
// docs/decisions/0113-a-test-sees-only-its-inputs.md gives the reasons for this design.
import { journalPath, tablePath } from '../journal.ts'
import type { Result } from '../result.ts'
import { filesDigest, machineDigest } from './machine.ts'
import { PassedTests } from './passed.ts'
import { InputRules, type Subject } from './rules.ts'
import { hiddenFilesHint, pathsToHide, Sandbox } from './sandbox.ts'
import { digestOf, Tree } from './tree.ts'

/** What determines the result of a test, besides the machine. */
export interface Test {
  /** The name of its result. */
  name: string
  subject: Subject
  /** Distinguishes the forms of one test, such as its arguments in each tier. */
  variant: string
  /** The absolute paths of compiled programs that it runs. */
  programs: readonly string[]
}

/** Runs a test. Its programs must be started through the command `prefix`, which may be empty. */
export type Launch = (prefix: readonly string[]) => Promise<Result>

/** What the stages run their tests through. */
export interface Cache {
  /** Returns the earlier result of `test`, if it has passed and none of its inputs has changed. */
  find(test: Test): Result | undefined
  /** Returns the result of `find`, or else that of `launch`. */
  run(test: Test, launch: Launch): Promise<Result>
}

/** Runs every test with all files in view, and records nothing. */
export const noCache: Cache = { find: () => undefined, run: (_test, launch) => launch([]) }

/**
 * How a run uses the cache. `repeat` finds no results but records them. `journal` also gives each result
 * the digest of its inputs.
 */
export type Mode = 'reuse' | 'repeat' | 'journal'

/** These settings only say where something is kept. All others change what a test does. */
const locations = [
  'SHOAL_OPENNEBULA',
  'SHOAL_PROXMOX',
  'SHOAL_PYNFS',
  'SHOAL_TEST_IMAGES',
  'SHOAL_UPGRADE_BUILD_DIR',
]

/**
 * Returns the cache for a run in the checkout `root` with the environment `env`. Call it before anything is
 * built, so that it notices later changes.
 */
export function openCache(root: string, env: NodeJS.ProcessEnv, mode: Mode): Cache {
  // A setting such as SHOAL_VM_KERNEL or SHOAL_UPGRADE_FROM may name an input anywhere.
  const isUsable = !env.CI && !Object.keys(env).some(name => name.startsWith('SHOAL_'))
  const tree = isUsable || mode === 'journal' ? Tree.read(root) : undefined
  return tree ? new InputCache(tree, env, mode) : noCache
}

/**
 * Digests the `inputs` of a long test and the settings in `env`, with equal results on every machine.
 * An addon that was not built for the run is also included, so its results are valid only beside it.
 */
export function portableDigest(
  tree: Tree,
  test: Test,
  inputs: readonly string[],
  env: NodeJS.ProcessEnv,
): string {
  const settings = settingsIn(env).map(name => `${name}=${env[name]}`)
  const addon = filesDigest('module' in test.subject ? test.programs : [])
  return digestOf([tree.digest(withoutJournal(inputs)), addon, ...settings])
}

/** Names the variables of `env` that change what a test does, in sorted order. */
export function settingsIn(env: NodeJS.ProcessEnv): string[] {
  return Object.keys(env)
    .filter(name => name.startsWith('SHOAL_') && !locations.includes(name))
    .sort()
}

/** A package contains the table, but recording a result must not make that result stale. */
function withoutJournal(inputs: readonly string[]): string[] {
  return inputs.filter(path => path !== journalPath && path !== tablePath)
}

class InputCache implements Cache {
  readonly #tree: Tree
  readonly #env: NodeJS.ProcessEnv
  readonly #mode: Mode
  readonly #rules: InputRules
  readonly #passed: PassedTests
  readonly #machine: string
  readonly #canHide: boolean
  readonly #inputs = new Map<string, readonly string[] | undefined>()

  constructor(tree: Tree, env: NodeJS.ProcessEnv, mode: Mode) {
    this.#tree = tree
    this.#env = env
    this.#mode = mode
    this.#rules = new InputRules(tree)
    this.#passed = new PassedTests(tree.root)
    this.#machine = machineDigest(tree.root, env)
    this.#canHide = Sandbox.isAvailable(tree)
  }

  find(test: Test): Result | undefined {
    const inputs = this.#mode === 'reuse' ? this.#inputsOf(test) : undefined
    const passed = inputs && this.#passed.find(idOf(test), this.#keyOf(test, inputs))
    if (passed === undefined) return undefined
    return { name: test.name, passed, failed: 0, skipped: [], ms: 0, detail: '', isCached: true }
  }

  async run(test: Test, launch: Launch): Promise<Result> {
    const earlier = this.find(test)
    if (earlier) return earlier
    // An earlier pass must not outlive a failure with the same inputs, or an interrupted run.
    this.#passed.remove(idOf(test))
    const visible = this.#inputsOf(test)
    if (!visible) return launch([])
    const inputs = this.#mode === 'journal' ? withoutJournal(visible) : visible
    const key = this.#keyOf(test, inputs)
    // A run that records replaces the journal at any moment, so a mount on it could fail.
    const recorded = this.#mode === 'journal' ? [journalPath] : []
    const result = await this.#confine(test, [...visible, ...recorded], launch)
    if (result.failed > 0 || result.skipped.length > 0) return result
    const isRebuilt = key !== this.#keyOf(test, inputs)
    const changed = isRebuilt ? test.programs.join(' or ') : this.#tree.findChanged(inputs)
    if (changed) return this.#mode === 'journal' ? { ...result, changed } : result
    this.#passed.add(idOf(test), key, result.passed)
    if (this.#mode !== 'journal') return result
    return { ...result, inputs: portableDigest(this.#tree, test, inputs, this.#env) }
  }

  /** If nothing can be hidden from a test, it may read any file. */
  #inputsOf({ name, subject }: Test): readonly string[] | undefined {
    if (!this.#inputs.has(name)) this.#inputs.set(name, this.#rules.inputsOf(subject))
    const inputs = this.#inputs.get(name)
    return inputs && !this.#canHide && !('tool' in subject) ? this.#tree.files : inputs
  }

  #keyOf(test: Test, inputs: readonly string[]): string {
    return digestOf([this.#tree.digest(inputs), this.#machine, filesDigest(test.programs)])
  }

  async #confine(test: Test, inputs: readonly string[], launch: Launch): Promise<Result> {
    if (!this.#canHide || 'tool' in test.subject) return launch([])
    const hidden = pathsToHide(this.#tree, inputs)
    if (hidden.length === 0) return launch([])
    const sandbox = new Sandbox(this.#tree.root, hidden)
    const result = { ...(await launch(sandbox.prefix)), advice: hiddenFilesHint }
    if (!sandbox.close().wasRead) return result
    const detail = `${result.detail}\nthe test has read or listed a file that is not its input`
    return { ...result, failed: Math.max(result.failed, 1), detail }
  }
}

function idOf({ name, variant }: Test): string {
  return `${name} ${variant}`
}
