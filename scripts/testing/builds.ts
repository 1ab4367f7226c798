// Builds the addon and the data process for the tests, and reports each build as a result without cases,
// so that its processor time is counted.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { type Finished, runLimited } from './process.ts'
import { failedOne, passedOne, type Result } from './result.ts'

/** After this time a build counts as hung. */
export const buildLimitMs = 120 * 60_000

/** The result of the build of the Rust tests, in cargo's dev profile. */
export const rustTestsBuild = 'build of the Rust tests'

/** The result of the build that packages contain. */
export const shippedBuild = 'build of the shipped programs'

const addons = {
  // This build reuses what the Rust tests have compiled.
  checked: { name: 'build of the checked programs', option: '--checked', profile: 'debug' },
  shipped: { name: shippedBuild, option: '--lto', profile: 'dist' },
}

/** Replaces native/shoal.node and native/shoal-data by a build of this kind. */
export async function buildAddon(root: string, kind: keyof typeof addons): Promise<Result> {
  const { name, option, profile } = addons[kind]
  const isCold = isUnbuilt(root, profile)
  const run = await runLimited(join(root, 'scripts/build'), [option], { limitMs: buildLimitMs })
  return { ...buildResult(name, run, isCold), build: kind }
}

/** Whether cargo has not yet built anything in this folder of its target directory. */
export function isUnbuilt(root: string, folder: string): boolean {
  return !existsSync(join(process.env.CARGO_TARGET_DIR ?? join(root, 'native/target'), folder))
}

/** A build that succeeds counts as no test, and one that fails as one failure. */
export function buildResult(name: string, run: Finished, isCold: boolean): Result {
  if (run.code !== 0) return failedOne(name, run, run.output)
  return { ...passedOne(name, run), passed: 0, isColdBuild: isCold }
}
