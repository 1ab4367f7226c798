// Builds what the selected tests of the gate or the full run need, and runs them in the pool.
import { join } from 'node:path'
import { buildAddon } from './builds.ts'
import { buildCrates, type Compiled, compiledCrate } from './cargo.ts'
import { buildChecker } from './checker.ts'
import type { Cache } from './inputs/cache.ts'
import { outputPath } from './journal.ts'
import type { LongTest } from './long-catalog.ts'
import type { LongPlan } from './long-plan.ts'
import { ifPermitted, mountNamespace, networkNamespace } from './namespaces.ts'
import { Pool } from './pool.ts'
import { runLimited } from './process.ts'
import type { Result } from './result.ts'
import { compileStateSpace, stateSpaces } from './state-space.ts'
import { runUvuFile } from './uvu-file.ts'

/** After this time a file counts as hung. */
const fileLimitMs = 150 * 60_000

/** How the tests run. */
export interface LongRunOptions {
  root: string
  cache: Cache
  plan: LongPlan
  /** The number of tests that run at the same time. */
  width: number
  /** Test native/shoal.node and native/shoal-data as they are, without building them. */
  keepsAddon: boolean
}

/** A test to run. For a state space, `filter` selects its cases by name. */
export interface Selected {
  test: LongTest
  filter: string | undefined
}

/** One run of long tests. */
export class LongRun {
  readonly #options: LongRunOptions
  readonly #pool: Pool
  readonly #ownNetwork = ifPermitted(networkNamespace)

  constructor(options: LongRunOptions) {
    this.#options = options
    this.#pool = new Pool(options.width)
  }

  /** Yields the result of each build and each test when it ends. A failed build omits its tests. */
  async *run(selected: readonly Selected[]): AsyncGenerator<Result> {
    const tests = selected.map(one => one.test)
    const crates = tests.filter(test => test.stage === 'rust')
    const built = crates.length > 0 ? await buildCrates(this.#options.root) : undefined
    if (built) yield built.result
    // These tests must have ended before the shipped addon replaces the checked one.
    yield* this.#addFiles(tests, 'checked')
    yield* this.#pool.run()
    for (const test of built?.result.failed === 0 ? crates : []) {
      const { crate } = test.subject as { crate: string }
      const tier = test.isShort ? 'gate' : 'long'
      this.#addCompiled(test, compiledCrate(built!, crate, tier, test.name)!)
    }
    for (const one of selected) yield* this.#addStateSpace(one)
    yield* this.#addFiles(tests, 'shipped')
    yield* this.#pool.run()
  }

  async *#addStateSpace({ test, filter }: Selected): AsyncGenerator<Result> {
    const space = stateSpaces.find(one => one.name === test.name)
    if (!space) return
    const { result, compiled } = await compileStateSpace(this.#options.root, space, filter)
    yield result
    if (result.failed === 0) this.#addCompiled(test, compiled)
  }

  #addCompiled(test: LongTest, compiled: Compiled): void {
    const { cache, plan } = this.#options
    const job = () => cache.run(compiled.test, () => compiled.launch(runLimited))
    this.#pool.add(plan.of(test, false), job)
  }

  async *#addFiles(all: LongTest[], addon: 'checked' | 'shipped'): AsyncGenerator<Result> {
    const tests = all.filter(test => test.addon === addon)
    if (tests.length === 0) return
    const { root, cache, plan, keepsAddon } = this.#options
    if (!keepsAddon) {
      const build = await buildAddon(root, addon)
      yield build
      if (build.failed > 0) return
    }
    // Go cannot download modules inside a namespace. A test that needs the checker reports a failure.
    if (addon === 'shipped') await buildChecker().catch(() => undefined)
    for (const test of tests) {
      const planned = plan.of(test, this.#ownNetwork.length > 0)
      const isIsolated = planned.lane === 'isolated' || planned.lane === 'soak'
      const launch = async () => {
        const result = await this.#runFile(test, isIsolated ? this.#ownNetwork : [])
        return keepsAddon ? result : { ...result, build: addon }
      }
      this.#pool.add(planned, () => cache.run(test, launch))
    }
  }

  #runFile({ name, subject, stage, isShort }: LongTest, network: string[]): Promise<Result> {
    const { root } = this.#options
    const mounts = stage === 'unit' ? ifPermitted(mountNamespace) : []
    const size = isShort ? ['env', 'TEST_SIZE=short'] : []
    return runUvuFile({
      prefix: [...network, ...mounts, ...size],
      name,
      path: join(root, (subject as { module: string }).module),
      limitMs: fileLimitMs,
      logPath: join(root, outputPath, `${name}.log`),
      root,
    })
  }
}
