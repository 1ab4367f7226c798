// The stages of a test run, in the order in which they run. Cheap stages come first, so that the
// most common mistakes are reported early.
import { spawnSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join, relative } from 'node:path'
import type { Background } from './background.ts'
import { type Compiled, compileCrates, crates, crateTest } from './cargo.ts'
import { buildChecker } from './checker.ts'
import { type Cache, noCache, type Test } from './inputs/cache.ts'
import { outputPath } from './journal.ts'
import type { LongPlan } from './long-plan.ts'
import type { Pool } from './pool.ts'
import { type Finished, prefixed, runLimited } from './process.ts'
import { failedOne, type Result } from './result.ts'
import { runOnSharedCluster, sharesCluster } from './shared-cluster.ts'
import { compileStateSpace, crashEnumerations, type Subject, searches } from './state-space.ts'
import { runLints, runStyle } from './style.ts'
import { includesFile, runsInBackground, type Tier } from './tiers.ts'
import { runUvuFile } from './uvu-file.ts'

/** A named part of a test run, which `--only` can select. */
export interface Stage {
  name: string
  /** The shortest tier that includes the stage; null if it runs only on request. */
  tier: Tier | null
  /**
   * Yields each result as soon as it is available, except those of the tests that it leaves to the
   * background or the pool. `filter` is a substring of file or crate names.
   */
  run: (filter: string | undefined) => AsyncGenerator<Result>
}

interface UvuStage {
  name: string
  tier: Tier
  /** A test file or a folder, relative to the repository. */
  path: string
  /** After this time a file counts as hung. The long tier allows 15 times as much. */
  limitMs: number
  /** Number of files that run at the same time. */
  concurrency: number
  needsAddon: boolean
  /** The tests listen on TCP ports, so concurrent files each need a network namespace. */
  usesPorts?: boolean
  /** Each file needs a mount namespace, or one that a test creates would hold the mounts of another. */
  usesMounts?: boolean
}

type FileTest = Test & { subject: { module: string } }

/** Lets a run omit work that has been done before. */
export interface Reuse {
  /** Receives the name of a test's result. The test runs only if this returns true. */
  isWanted: (name: string) => boolean
  /** Test native/shoal.node and native/shoal-data as they are, without building them. */
  keepsAddon: boolean
  cache: Cache
  /** Receives the long tests. Without it, they run in their stages. */
  long?: { pool: Pool; plan: LongPlan }
}

const noReuse: Reuse = { isWanted: () => true, keepsAddon: false, cache: noCache }
const networkNamespace = ['unshare', '--net', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh']
const minuteMs = 60_000
const buildLimitMs = 120 * minuteMs
const inProcess = { tier: 'fast', limitMs: 9 * minuteMs, concurrency: 2, needsAddon: true } as const
const realPeers = { tier: 'standard', limitMs: 10 * minuteMs, needsAddon: true } as const

/** Returns all stages, configured for `tier`. `root` is the repository's top directory. */
export function allStages(
  root: string,
  tier: Tier,
  background: Background,
  reuse = noReuse,
): Stage[] {
  const { isWanted, keepsAddon, cache } = reuse
  let addon: Promise<Finished> | undefined
  const uvu = (stage: UvuStage): Stage => ({
    name: stage.name,
    tier: stage.tier,
    async *run(filter) {
      const tests: FileTest[] = []
      for (const path of testFiles(root, stage.path, tier)) {
        if (!path.includes(filter ?? '') || !isWanted(fileResultName(path))) continue
        const test = fileTest(root, path, tier, keepsAddon && stage.needsAddon)
        const earlier = cache.find(test)
        if (earlier) yield earlier
        else tests.push(test)
      }
      if (tests.length === 0) return
      if (stage.needsAddon && !keepsAddon) {
        addon ??= buildAddon(root, tier)
        const build = await addon
        if (build.code !== 0) return yield failedOne(`${stage.name} build`, build.ms, build.output)
      }
      yield* runUvuStage(root, stage, tier, tests, reuse)
    },
  })
  async function* rust(filter: string | undefined): AsyncGenerator<Result> {
    const isSelected = (crate: string) =>
      crate.includes(filter ?? '') && isWanted(crateTest(crate).name)
    const built = await compileCrates(root, tier, isSelected)
    if (!Array.isArray(built)) return yield built
    for (const one of built) yield* runCompiled(one, tier, background, reuse)
  }
  const stateSpaces = (subjects: Subject[]): Stage['run'] =>
    async function* (filter) {
      for (const subject of subjects.filter(one => isWanted(one.name))) {
        const built = await compileStateSpace(root, subject, filter)
        if ('test' in built) yield* runCompiled(built, 'long', background, reuse)
        else yield built
      }
    }
  return [
    uvu({ ...inProcess, name: 'tidy', path: 'test/tidy.test.ts', needsAddon: false }),
    { name: 'style', tier: 'fast', run: filter => runStyle(root, filter, cache) },
    { name: 'lint', tier: null, run: () => runLints(root) },
    { name: 'rust', tier: 'fast', run: rust },
    uvu({ ...inProcess, name: 'unit', path: 'test/unit', usesMounts: true }),
    uvu({ ...inProcess, name: 'golden', path: 'test/golden' }),
    { name: 'crash', tier: 'long', run: stateSpaces(crashEnumerations) },
    { name: 'search', tier: 'long', run: stateSpaces(searches) },
    uvu({ ...realPeers, name: 'binding', path: 'test/binding', concurrency: 1 }),
    uvu({ ...realPeers, name: 'e2e', path: 'test/e2e', concurrency: 3, usesPorts: true }),
    uvu({ ...realPeers, name: 'vm', path: 'test/vm', concurrency: 1 }),
  ]
}

/** Describes the tests that only the long tier runs, or runs in full. `keepsAddon` is that of `Reuse`. */
export function describeLongTests(root: string, keepsAddon = false): Test[] {
  const files = testFiles(root, 'test', 'long').filter(path => !includesFile('standard', path))
  return [
    ...crates(root).map(crate => crateTest(crate)),
    ...[...crashEnumerations, ...searches].map(({ crate, name }) => crateTest(crate, name)),
    ...files.map(path => fileTest(root, path, 'long', keepsAddon)),
  ]
}

/** Names the results of those tests. */
export function longTests(root: string): string[] {
  return describeLongTests(root).map(test => test.name)
}

async function* runCompiled(
  { test, launch }: Compiled,
  tier: Tier,
  background: Background,
  { cache, long }: Reuse,
): AsyncGenerator<Result> {
  const job = (run = runLimited) => cache.run(test, prefix => launch(prefixed(prefix, run)))
  const earlier = cache.find(test)
  if (earlier) yield earlier
  else if (long) long.pool.add(long.plan.of(test, false), job)
  else if (runsInBackground(tier, test.subject.crate)) background.add(job)
  else yield await job()
}

function fileResultName(path: string): string {
  return relative('test', path)
}

/** An addon that the runner builds is determined by its sources. One that it keeps is an input. */
function fileTest(root: string, path: string, tier: Tier, keepsAddon: boolean): FileTest {
  const built = ['native/shoal.node', 'native/shoal-data', 'dist/web/index.html']
  return {
    name: fileResultName(path),
    subject: { module: path },
    variant: tier === 'long' ? 'release' : 'checked',
    programs: keepsAddon ? built.map(name => join(root, name)) : [],
  }
}

async function* runUvuStage(
  root: string,
  stage: UvuStage,
  tier: Tier,
  tests: FileTest[],
  { cache, long }: Reuse,
): AsyncGenerator<Result> {
  const ownNetwork = stage.usesPorts || long ? ifPermitted(networkNamespace) : []
  // Go cannot download modules inside a namespace. A test that needs the checker reports a failure.
  if (stage.usesPorts) await buildChecker().catch(() => undefined)
  const mountPrefix = stage.usesMounts ? ifPermitted(['unshare', '--mount']) : []
  const runFile = (test: FileTest, network: string[]) =>
    cache.run(test, sandbox =>
      runUvuFile({
        prefix: [...network, ...mountPrefix, ...sandbox],
        name: test.name,
        path: join(root, test.subject.module),
        limitMs: stage.limitMs * (tier === 'long' ? 15 : 1),
        logPath: tier === 'long' ? join(root, outputPath, `${test.name}.log`) : undefined,
        root,
      }),
    )
  const inStage = tests.filter(test => !long || includesFile('standard', test.name))
  for (const test of tests.filter(one => !inStage.includes(one))) {
    const planned = long!.plan.of(test, ownNetwork.length > 0)
    const isIsolated = planned.lane === 'isolated' || planned.lane === 'soak'
    long!.pool.add(planned, () => runFile(test, isIsolated ? ownNetwork : []))
  }
  const network = stage.usesPorts ? ownNetwork : []
  const concurrency = stage.usesPorts && network.length === 0 ? 1 : stage.concurrency
  const sharing = inStage.filter(test => sharesCluster(join(root, test.subject.module)))
  yield* runOnSharedCluster(root, sharing, runFile)
  const others = inStage.filter(test => !sharing.includes(test))
  yield* runConcurrently(others, concurrency, test => runFile(test, network))
}

/** Returns this command prefix, or none if it fails on this machine. */
function ifPermitted(prefix: string[]): string[] {
  return spawnSync(prefix[0]!, [...prefix.slice(1), 'true']).status === 0 ? prefix : []
}

/** The long tier tests the release build. The others reuse what the `rust` stage has compiled. */
function buildAddon(root: string, tier: Tier): Promise<Finished> {
  const args = tier === 'long' ? [] : ['--checked']
  return runLimited(join(root, 'scripts/build'), args, { limitMs: buildLimitMs })
}

/** Lists the tier's test files at or below `path`, relative to the repository. */
function testFiles(root: string, path: string, tier: Tier): string[] {
  if (path.endsWith('.test.ts')) return [path]
  return readdirSync(join(root, path), { recursive: true, encoding: 'utf8' })
    .filter(name => includesFile(tier, name))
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
