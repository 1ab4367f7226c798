// Assigns each long test its lane in the pool, its priority and its expected duration.
import type { Test } from './inputs/cache.ts'
import { InputRules } from './inputs/rules.ts'
import { Tree } from './inputs/tree.ts'
import type { Journal } from './journal.ts'
import type { Lane, Planned } from './pool.ts'

/** The duration that is assumed for a test that has never run. */
const unknownSeconds = 20 * 60

const dataGuards = [
  /^(crash|search) |^rust (engine|meta|sim|store)$/,
  /^e2e\/(crashes|crossings|integrity|recovery|soak)\/|partition|takeover/,
]

/** The programs that need the machine's network, or a lock of its package managers. */
const hostPrograms =
  /'(apt-get|cargo|go|micromamba|mvn|npm|prepare)'|bin\/pip'|scripts\/(build|package)'/

/** `npm pack` replaces the addon and the bundles, which the other tests are running. */
const rebuildsCheckout = /npm\('pack'/

/** Plans the long tests of one checkout. It reads the sources when it first needs them. */
export class LongPlan {
  readonly #root: string
  readonly #journal: Journal
  #sources: { tree: Tree; rules: InputRules } | undefined

  constructor(root: string, journal: Journal) {
    this.#root = root
    this.#journal = journal
  }

  /** Without `canIsolate`, the tests with real processes share the machine's network. */
  of(test: Test, canIsolate: boolean): Planned {
    const lane = this.#laneOf(test)
    return {
      lane: !canIsolate && (lane === 'isolated' || lane === 'soak') ? 'host' : lane,
      guardsData: dataGuards.some(pattern => pattern.test(test.name)),
      seconds: this.#journal.secondsOf(test.name) ?? unknownSeconds,
    }
  }

  #laneOf({ name, subject }: Test): Lane {
    if (!('module' in subject)) return 'rust'
    if (name.endsWith('.timed.test.ts')) return 'alone'
    const tree = this.#sources?.tree ?? Tree.read(this.#root)
    if (!tree) return 'alone'
    this.#sources ??= { tree, rules: new InputRules(tree) }
    const inputs = this.#sources.rules.inputsOf(subject)
    if (!inputs || rebuildsCheckout.test(tree.text(subject.module))) return 'alone'
    const modules = inputs.filter(path => /^test\/.*\.ts$/.test(path))
    if (name.startsWith('vm/') || modules.some(path => hostPrograms.test(tree.text(path))))
      return 'host'
    return name.startsWith('e2e/soak/') ? 'soak' : 'isolated'
  }
}
