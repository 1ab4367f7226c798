// Assigns each long test its lane in the pool and its expected cost, and divides a run into parts.
import type { Digests } from './inputs/digests.ts'
import type { Entry, Journal } from './journal.ts'
import { fullNameOf, type LongTest } from './long-catalog.ts'
import type { Lane, Planned } from './pool.ts'
import { isLongFile } from './tiers.ts'

/** The processor time of a test. An estimate assumes that the test kept one core busy. */
export interface Cost {
  name: string
  cpuSeconds: number
  isMeasured: boolean
}

/** The durations that are assumed for a test that has never run. The median long test takes 100 s. */
const unknownSeconds = { long: 100, standard: 20 }
/** A short form that has never run is assumed to take this share of its full form. */
const shortShare = 1 / 3

/** The programs that need the machine's network, or a lock of its package managers. */
const hostPrograms =
  /'(apt-get|cargo|go|micromamba|mvn|npm|prepare)'|bin\/pip'|scripts\/(build|package)'/

/** `npm pack` replaces the addon and the bundles, which the other tests are running. */
const rebuildsCheckout = /npm\('pack'/

/** Plans the long tests of one checkout, by the results that its journal had at the start. */
export class LongPlan {
  readonly #digests: Digests
  readonly #entries: ReadonlyMap<string, Entry>

  constructor(digests: Digests, journal: Journal) {
    this.#digests = digests
    this.#entries = journal.entries()
  }

  /** Without `canIsolate`, the tests with real processes share the machine's network. */
  of(test: LongTest, canIsolate: boolean): Planned {
    const lane = this.#laneOf(test)
    return {
      lane: !canIsolate && (lane === 'isolated' || lane === 'soak') ? 'host' : lane,
      seconds: this.#secondsOf(test),
    }
  }

  /** A time counts as measured if the test has passed in this form, and on the build that it needs. */
  costOf(test: LongTest): Cost {
    const { name } = test
    const entry = this.#entries.get(name)
    if (entry?.outcome !== 'passed' || entry.cpu_seconds === undefined)
      return { name, cpuSeconds: this.#secondsOf(test), isMeasured: false }
    const isMeasured = test.addon !== 'shipped' || entry.build === 'shipped'
    return { name, cpuSeconds: entry.cpu_seconds, isMeasured }
  }

  /**
   * Divides `tests` into `count` parts of similar duration. Every test is in exactly one part. The result
   * depends only on the checkout, so separate machines compute the same parts.
   */
  divide(tests: readonly LongTest[], count: number): LongTest[][] {
    const parts = Array.from({ length: count }, () => ({ tests: [] as LongTest[], seconds: 0 }))
    for (const test of tests.toSorted((a, b) => this.#secondsOf(b) - this.#secondsOf(a))) {
      const shortest = parts.reduce((best, part) => (part.seconds < best.seconds ? part : best))
      shortest.tests.push(test)
      shortest.seconds += this.#secondsOf(test)
    }
    return parts.map(part => part.tests)
  }

  #secondsOf({ name, subject }: LongTest): number {
    const own = this.#lastSeconds(name)
    if (own !== undefined) return own
    const fullName = fullNameOf(name)
    const full = this.#lastSeconds(fullName)
    // The short form of a crate keeps nearly all of its tests.
    if (full !== undefined) return fullName.startsWith('rust ') ? full : full * shortShare
    const isStandard = 'module' in subject && !isLongFile(subject.module)
    return isStandard ? unknownSeconds.standard : unknownSeconds.long
  }

  /** The duration of a skip says nothing about the test. */
  #lastSeconds(name: string): number | undefined {
    const entry = this.#entries.get(name)
    return entry?.outcome === 'skipped' ? undefined : entry?.seconds
  }

  #laneOf({ name, subject }: LongTest): Lane {
    if (!('module' in subject)) return 'rust'
    const { module } = subject
    if (module.endsWith('.timed.test.ts')) return 'alone'
    if (rebuildsCheckout.test(this.#digests.textOf(module))) return 'alone'
    const texts = this.#digests.modulesOf(module).map(path => this.#digests.textOf(path))
    if (name.startsWith('vm/') || texts.some(text => hostPrograms.test(text))) return 'host'
    return name.startsWith('e2e/soak/') ? 'soak' : 'isolated'
  }
}
