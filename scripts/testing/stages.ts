// The stages of `npm test`, in the order in which they run. Cheap stages come first, so that the
// most common mistakes are reported early. long-run.ts runs the gate and the full run.
import { readdirSync } from 'node:fs'
import { join, relative } from 'node:path'
import type { Background } from './background.ts'
import { buildAddon } from './builds.ts'
import { buildCrates, compiledCrate, crates } from './cargo.ts'
import { buildChecker } from './checker.ts'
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

const minuteMs = 60_000
const inProcess = { tier: 'fast', limitMs: 9 * minuteMs, concurrency: 2, needsAddon: true } as const
const realPeers = { tier: 'standard', limitMs: 20 * minuteMs, needsAddon: true } as const

/**
 * Returns all stages, configured for `tier`. `root` is the repository's top directory. With `keepsAddon`,
 * they test native/shoal.node and native/shoal-data as they are, without building them.
 */
export function allStages(
  root: string,
  tier: Tier,
  background: Background,
  keepsAddon: boolean,
): Stage[] {
  let addon: Result | undefined
  const uvu = (stage: UvuStage): Stage => ({
    name: stage.name,
    tier: stage.tier,
    async *run(filter) {
      const files = testFiles(root, stage.path).filter(file => file.includes(filter ?? ''))
      if (files.length === 0) return
      if (stage.needsAddon && !keepsAddon) {
        if (!addon) {
          addon = await buildAddon(root, 'checked')
          yield addon
        }
        if (addon.failed > 0) return
      }
      yield* runUvuStage(root, stage, files)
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
      if (runsInBackground(crate)) background.add(compiled)
      else yield await compiled(runLimited)
    }
  }
  return [
    uvu({ ...inProcess, name: 'tidy', path: 'test/tidy.test.ts', needsAddon: false }),
    { name: 'style', tier: 'fast', run: filter => runStyle(root, filter) },
    { name: 'lint', tier: null, run: () => runLints(root) },
    { name: 'rust', tier: 'fast', run: rust },
    uvu({ ...inProcess, name: 'unit', path: 'test/unit', usesMounts: true }),
    uvu({ ...inProcess, name: 'golden', path: 'test/golden' }),
    uvu({ ...realPeers, name: 'binding', path: 'test/binding', concurrency: 1 }),
    uvu({ ...realPeers, name: 'e2e', path: 'test/e2e', concurrency: 3, usesPorts: true }),
    uvu({ ...realPeers, name: 'vm', path: 'test/vm', concurrency: 1 }),
  ]
}

async function* runUvuStage(
  root: string,
  stage: UvuStage,
  files: string[],
): AsyncGenerator<Result> {
  const ownNetwork = stage.usesPorts ? ifPermitted(networkNamespace) : []
  // Go cannot download modules inside a namespace. A test that needs the checker reports a failure.
  if (stage.usesPorts) await buildChecker().catch(() => undefined)
  const ownMounts = stage.usesMounts ? ifPermitted(mountNamespace) : []
  const runFile = (file: string, prefix: string[]) =>
    runUvuFile({
      prefix: [...prefix, ...ownMounts],
      name: relative('test', file),
      path: join(root, file),
      limitMs: stage.limitMs,
      root,
    })
  const concurrency = stage.usesPorts && ownNetwork.length === 0 ? 1 : stage.concurrency
  const sharing = files.filter(file => sharesCluster(join(root, file)))
  yield* runOnSharedCluster(root, sharing, runFile)
  const others = files.filter(file => !sharing.includes(file))
  yield* runConcurrently(others, concurrency, file => runFile(file, ownNetwork))
}

/** Lists the files of `npm test` at or below `path`, relative to the repository. */
function testFiles(root: string, path: string): string[] {
  if (path.endsWith('.test.ts')) return [path]
  return readdirSync(join(root, path), { recursive: true, encoding: 'utf8' })
    .filter(name => name.endsWith('.test.ts') && !isLongFile(name))
    .sort()
    .map(name => join(path, name))
}

/** Runs up to `concurrency` files at a time and yields their results in the order of `files`. */
async function* runConcurrently(
  files: string[],
  concurrency: number,
  run: (file: string) => Promise<Result>,
): AsyncGenerator<Result> {
  const queue = files.map(file => ({ file, ...Promise.withResolvers<Result>() }))
  const results = queue.map(job => job.promise)
  const work = async () => {
    for (let job = queue.shift(); job; job = queue.shift()) job.resolve(await run(job.file))
  }
  for (let i = 0; i < concurrency; i++) void work()
  yield* results
}
