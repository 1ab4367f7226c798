// The stages of `npm test`, in the order in which they run. Cheap stages come first, so that the
// most common mistakes are reported early. long-run.ts runs the gate and the full run.
import { readdirSync } from 'node:fs'
import { join, relative } from 'node:path'
import type { Background } from './background.ts'
import { buildAddon } from './builds.ts'
import { buildCrates, compiledCrate, crates } from './cargo.ts'
import { buildChecker } from './checker.ts'
import type { Cache, Test } from './inputs/cache.ts'
import { ifPermitted, mountNamespace, networkNamespace } from './namespaces.ts'
import { runLimited } from './process.ts'
import type { Result } from './result.ts'
import { runOnSharedCluster, sharesCluster } from './shared-cluster.ts'
import { runLints, runStyle } from './style.ts'
import { isLongFile, runsInBackground, type Tier } from './tiers.ts'
import { runUvuFile } from './uvu-file.ts'

/** A named part of a test run, which `--only` can select. */
export interface Stage {
  name: string
  /** The shortest tier that includes the stage; null if it runs only on request. */
  tier: Tier | null
  /**
   * Yields each result as soon as it is available, except those of the tests that it leaves to the
   * background. `filter` is a substring of file or crate names.
   */
  run: (filter: string | undefined) => AsyncGenerator<Result>
}

interface UvuStage {
  name: string
  tier: Tier
  /** A test file or a folder, relative to the repository. */
  path: string
  /** After this time a file counts as hung. */
  limitMs: number
  /** Number of files that run at the same time. */
  concurrency: number
  needsAddon: boolean
  /** The tests listen on TCP ports, so concurrent files each need a network namespace. */
  usesPorts?: boolean
  /** Each file needs a mount namespace. */
  usesMounts?: boolean
}

type FileTest = Test & { subject: { module: string } }

/** Lets a run omit work that has been done before. */
export interface Reuse {
  /** Test native/shoal.node and native/shoal-data as they are, without building them. */
  keepsAddon: boolean
  cache: Cache
}

const minuteMs = 60_000
const inProcess = { tier: 'fast', limitMs: 9 * minuteMs, concurrency: 2, needsAddon: true } as const
const realPeers = { tier: 'standard', limitMs: 10 * minuteMs, needsAddon: true } as const

/** Returns all stages, configured for `tier`. `root` is the repository's top directory. */
export function allStages(
  root: string,
  tier: Tier,
  background: Background,
  { keepsAddon, cache }: Reuse,
): Stage[] {
  let addon: Result | undefined
  const uvu = (stage: UvuStage): Stage => ({
    name: stage.name,
    tier: stage.tier,
    async *run(filter) {
      const tests: FileTest[] = []
      for (const module of testFiles(root, stage.path)) {
        if (!module.includes(filter ?? '')) continue
        const programs = keepsAddon && stage.needsAddon ? keptPrograms(root) : []
        const test = { name: relative('test', module), subject: { module }, variant: '', programs }
        const earlier = cache.find(test)
        if (earlier) yield earlier
        else tests.push(test)
      }
      if (tests.length === 0) return
      if (stage.needsAddon && !keepsAddon) {
        if (!addon) {
          addon = await buildAddon(root, 'checked')
          yield addon
        }
        if (addon.failed > 0) return
      }
      yield* runUvuStage(root, stage, tests, cache)
    },
  })
  async function* rust(filter: string | undefined): AsyncGenerator<Result> {
    const selected = crates(root).filter(crate => crate.includes(filter ?? ''))
    if (selected.length === 0) return
    const built = await buildCrates(root)
    yield built.result
    if (built.result.failed > 0) return
    for (const crate of selected) {
      const compiled = compiledCrate(built, crate, tier)
      if (!compiled) continue
      const job = (run = runLimited) => cache.run(compiled.test, () => compiled.launch(run))
      if (runsInBackground(crate) && !cache.find(compiled.test)) background.add(job)
      else yield await job()
    }
  }
  return [
    uvu({ ...inProcess, name: 'tidy', path: 'test/tidy.test.ts', needsAddon: false }),
    { name: 'style', tier: 'fast', run: filter => runStyle(root, filter, cache) },
    { name: 'lint', tier: null, run: () => runLints(root) },
    { name: 'rust', tier: 'fast', run: rust },
    uvu({ ...inProcess, name: 'unit', path: 'test/unit', usesMounts: true }),
    uvu({ ...inProcess, name: 'golden', path: 'test/golden' }),
    uvu({ ...realPeers, name: 'binding', path: 'test/binding', concurrency: 1 }),
    uvu({ ...realPeers, name: 'e2e', path: 'test/e2e', concurrency: 3, usesPorts: true }),
    uvu({ ...realPeers, name: 'vm', path: 'test/vm', concurrency: 1 }),
  ]
}

/** An addon that the runner builds is determined by its sources. With `--addon`, these files are inputs. */
export function keptPrograms(root: string): string[] {
  const built = ['native/shoal.node', 'native/shoal-data', 'dist/web/index.html']
  return built.map(name => join(root, name))
}

async function* runUvuStage(
  root: string,
  stage: UvuStage,
  tests: FileTest[],
  cache: Cache,
): AsyncGenerator<Result> {
  const ownNetwork = stage.usesPorts ? ifPermitted(networkNamespace) : []
  // Go cannot download modules inside a namespace. A test that needs the checker reports a failure.
  if (stage.usesPorts) await buildChecker().catch(() => undefined)
  const ownMounts = stage.usesMounts ? ifPermitted(mountNamespace) : []
  const runFile = (test: FileTest, prefix: string[]) =>
    cache.run(test, () =>
      runUvuFile({
        prefix: [...prefix, ...ownMounts],
        name: test.name,
        path: join(root, test.subject.module),
        limitMs: stage.limitMs,
        root,
      }),
    )
  const concurrency = stage.usesPorts && ownNetwork.length === 0 ? 1 : stage.concurrency
  const sharing = tests.filter(test => sharesCluster(join(root, test.subject.module)))
  yield* runOnSharedCluster(root, sharing, runFile)
  const others = tests.filter(test => !sharing.includes(test))
  yield* runConcurrently(others, concurrency, test => runFile(test, ownNetwork))
}

/** Lists the files of `npm test` at or below `path`, relative to the repository. */
function testFiles(root: string, path: string): string[] {
  if (path.endsWith('.test.ts')) return [path]
  return readdirSync(join(root, path), { recursive: true, encoding: 'utf8' })
    .filter(name => name.endsWith('.test.ts') && !isLongFile(name))
    .sort()
    .map(name => join(path, name))
}

/** Runs up to `concurrency` files at a time and yields their results in the order of `tests`. */
async function* runConcurrently(
  tests: FileTest[],
  concurrency: number,
  run: (test: FileTest) => Promise<Result>,
): AsyncGenerator<Result> {
  const queue = tests.map(test => ({ test, ...Promise.withResolvers<Result>() }))
  const results = queue.map(job => job.promise)
  const work = async () => {
    for (let job = queue.shift(); job; job = queue.shift()) job.resolve(await run(job.test))
  }
  for (let i = 0; i < concurrency; i++) void work()
  yield* results
}
