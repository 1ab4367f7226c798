// Decides whether a test has to run, runs it with only its inputs in view, and records that it has passed.
// docs/decisions/0120-a-test-sees-only-its-inputs.md gives the reasons for this design.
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
 * Returns the cache for a run in the checkout `root` with the environment `env`. With `repeatsAll`, it
 * records results but finds none. Call it before anything is built, so that it notices later changes.
 */
export function openCache(root: string, env: NodeJS.ProcessEnv, repeatsAll: boolean): Cache {
  // A setting such as SHOAL_VM_KERNEL or SHOAL_UPGRADE_FROM may name an input anywhere.
  if (env.CI || Object.keys(env).some(name => name.startsWith('SHOAL_'))) return noCache
  const tree = Tree.read(root)
  return tree ? new InputCache(tree, machineDigest(root, env), repeatsAll) : noCache
}

class InputCache implements Cache {
  readonly #tree: Tree
  readonly #rules: InputRules
  readonly #passed: PassedTests
  readonly #machine: string
  readonly #repeatsAll: boolean
  readonly #canHide: boolean
  readonly #inputs = new Map<string, readonly string[] | undefined>()

  constructor(tree: Tree, machine: string, repeatsAll: boolean) {
    this.#tree = tree
    this.#rules = new InputRules(tree)
    this.#passed = new PassedTests(tree.root)
    this.#machine = machine
    this.#repeatsAll = repeatsAll
    this.#canHide = Sandbox.isAvailable(tree)
  }

  find(test: Test): Result | undefined {
    const inputs = this.#inputsOf(test)
    if (this.#repeatsAll || !inputs) return undefined
    const passed = this.#passed.find(idOf(test), this.#keyOf(test, inputs))
    if (passed === undefined) return undefined
    return { name: test.name, passed, failed: 0, skipped: [], ms: 0, detail: '', isCached: true }
  }

  async run(test: Test, launch: Launch): Promise<Result> {
    const earlier = this.find(test)
    if (earlier) return earlier
    // An earlier pass must not outlive a failure with the same inputs, or an interrupted run.
    this.#passed.remove(idOf(test))
    const inputs = this.#inputsOf(test)
    if (!inputs) return launch([])
    const key = this.#keyOf(test, inputs)
    const result = await this.#confine(test, inputs, launch)
    const isUnchanged = this.#tree.isUntouched(inputs) && key === this.#keyOf(test, inputs)
    if (isUnchanged && result.failed === 0 && result.skipped.length === 0)
      this.#passed.add(idOf(test), key, result.passed)
    return result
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
    const sandbox = new Sandbox(this.#tree.root, pathsToHide(this.#tree, inputs))
    const result = await launch(sandbox.prefix)
    const { wasRead } = sandbox.close()
    if (result.failed === 0 && !wasRead) return result
    const finding = wasRead ? '\nIt has read or listed a hidden file or folder.' : ''
    const detail = `${result.detail}${finding}\n${hiddenFilesHint}`
    return { ...result, failed: Math.max(result.failed, 1), detail }
  }
}

function idOf({ name, variant }: Test): string {
  return `${name} ${variant}`
}
