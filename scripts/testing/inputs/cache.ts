// Decides whether a test has to run, and records that it has passed. digests.ts says on which files a
// result depends.
import type { Result } from '../result.ts'
import { Digests, type Examiner } from './digests.ts'
import { filesDigest, machineDigest } from './machine.ts'
import { PassedTests } from './passed.ts'
import { digestOf, Tree } from './tree.ts'

/** What determines the result of a test, besides the machine. */
export interface Test extends Examiner {
  /** Distinguishes the forms of one test, such as its arguments in each tier. */
  variant: string
  /** The absolute paths of compiled programs that it runs. */
  programs: readonly string[]
}

/** What the stages run their tests through. */
export interface Cache {
  /** Returns the earlier result of `test`, if it has passed and none of its inputs has changed. */
  find(test: Test): Result | undefined
  /** Returns the result of `find`, or else that of `launch`. */
  run(test: Test, launch: () => Promise<Result>): Promise<Result>
}

/** Runs every test, and records nothing. */
export const noCache: Cache = { find: () => undefined, run: (_test, launch) => launch() }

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
 * Digests the inputs of a long test and the settings in `env`, with equal results on every machine.
 * An addon that was not built for the run is also included, so its results are valid only beside it.
 */
export function portableDigest(digests: Digests, test: Test, env: NodeJS.ProcessEnv): string {
  const settings = settingsIn(env).map(name => `${name}=${env[name]}`)
  const addon = filesDigest('module' in test.subject ? test.programs : [])
  return digestOf([digests.of(test), addon, ...settings])
}

/** Names the variables of `env` that change what a test does, in sorted order. */
export function settingsIn(env: NodeJS.ProcessEnv): string[] {
  return Object.keys(env)
    .filter(name => name.startsWith('SHOAL_') && !locations.includes(name))
    .sort()
}

class InputCache implements Cache {
  readonly #digests: Digests
  readonly #env: NodeJS.ProcessEnv
  readonly #mode: Mode
  readonly #passed: PassedTests
  readonly #machine: string

  constructor(tree: Tree, env: NodeJS.ProcessEnv, mode: Mode) {
    this.#digests = new Digests(tree)
    this.#env = env
    this.#mode = mode
    this.#passed = new PassedTests(tree.root)
    this.#machine = machineDigest(tree.root, env)
  }

  find(test: Test): Result | undefined {
    if (this.#mode !== 'reuse') return undefined
    const passed = this.#passed.find(idOf(test), this.#keyOf(test))
    if (passed === undefined) return undefined
    const { name } = test
    return { name, passed, failed: 0, skipped: [], ms: 0, cpuMs: 0, detail: '', isCached: true }
  }

  async run(test: Test, launch: () => Promise<Result>): Promise<Result> {
    const earlier = this.find(test)
    if (earlier) return earlier
    // An earlier pass must not outlive a failure with the same inputs, or an interrupted run.
    this.#passed.remove(idOf(test))
    const key = this.#keyOf(test)
    const result = await launch()
    if (result.failed > 0 || result.skipped.length > 0) return result
    const changed =
      key === this.#keyOf(test)
        ? this.#digests.tree.findChanged(this.#digests.filesOf(test))
        : test.programs.join(' or ')
    if (changed) return this.#mode === 'journal' ? { ...result, changed } : result
    this.#passed.add(idOf(test), key, result.passed)
    if (this.#mode !== 'journal') return result
    return { ...result, inputs: portableDigest(this.#digests, test, this.#env) }
  }

  #keyOf(test: Test): string {
    return digestOf([this.#digests.of(test), this.#machine, filesDigest(test.programs)])
  }
}

function idOf({ name, variant }: Test): string {
  return `${name} ${variant}`
}
