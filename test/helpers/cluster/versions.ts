// Builds the two versions of a rolling upgrade, and installs them for single peers as a package manager
// would.
//
// The old version is this checkout, or the git revision in SHOAL_UPGRADE_FROM, which is built below
// SHOAL_UPGRADE_BUILD_DIR. The next one is this checkout with the cargo feature `next-level`: it has one
// more cluster level with a new field, and other versions of the wire and control protocols.
import { execFileSync } from 'node:child_process'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import * as assert from 'uvu/assert'
import { clippyEnv } from '../../../scripts/testing/clippy.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { buildRevision, resolveCommit } from '../../bench/against/revision.ts'
import { runShoal } from '../run-shoal.ts'
import { until } from '../until.ts'
import { apiOf } from './api.ts'
import type { DemoCluster } from './demo-cluster.ts'
import { sha256 } from './frozen-cluster.ts'

/** The cluster level of this version. */
export const newestLevel = 6

/** An earlier release, with its highest cluster level and the directory of its build. */
export interface Release {
  level: number
  dir: string
}

/** Makes `root` an installation of the version in `from`. Processes that run from it continue. */
export function install(from: string, root: string): void {
  rmSync(root, { recursive: true, force: true })
  mkdirSync(root, { recursive: true })
  // A bundle is used only while its sources have their exact times, which `cpSync` would round.
  const copied = ['bin', 'src', 'package.json', 'package-lock.json', 'dist/bundle']
  const present = copied.filter(name => existsSync(join(from, name)))
  execFileSync('cp', ['--archive', '--parents', ...present, root], { cwd: from })
  for (const name of ['node_modules', 'native/shoal.node', 'native/shoal-data', 'dist/web']) {
    mkdirSync(dirname(join(root, name)), { recursive: true })
    if (existsSync(join(from, name))) symlinkSync(join(from, name), join(root, name))
  }
}

/**
 * Installs this checkout in `root` with a version number above that of every release, and returns its
 * program. Until it is released, a checkout has the number of the last release.
 */
export function installAsNewer(root: string): string {
  install(packageRoot, root)
  const path = join(root, 'package.json')
  writeFileSync(
    path,
    JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), version: '99.0.0' }),
  )
  return join(root, 'bin/shoal')
}

/** Returns the hashes of the consensus files, the membership and the first disk in a peer's directory. */
export function hashesOfPeer(dir: string): string[] {
  const meta = readdirSync(join(dir, 'meta')).map(name => `meta/${name}`)
  const names = [...meta, 'cluster.json', 'disks.json', 'disks/disk1']
  return names.map(name => `${name} ${sha256(readFileSync(join(dir, name)))}`)
}

/**
 * Starts a stopped peer with the version in `root`, and kills it once its API explains the refusal with
 * `reason`. Asserts that the peer's files are unchanged.
 */
export async function expectRefusedStart(
  demo: DemoCluster,
  peer: string,
  root: string,
  reason: string,
): Promise<void> {
  const { dir } = demo.peer(peer)
  const hashes = hashesOfPeer(dir)
  const program = join(root, 'bin/shoal')
  const { code } = await runShoal(['demo', 'start', peer, '--dir', demo.dir], { program })
  assert.is.not(code, 0, 'the peer has started')
  await until(`the refusal: ${reason}`, async () => {
    const { why } = await apiOf(peerPaths(dir).apiSocket)
      .call('cluster.show')
      .catch(error => error)
    assert.match(why, reason)
    return true
  })
  await demo.act('kill', peer)
  assert.equal(hashesOfPeer(dir), hashes)
}

/** Returns the directory of the old version, after building it if necessary. */
export function oldVersion(): string {
  const revision = process.env.SHOAL_UPGRADE_FROM
  return revision ? builtVersion(revision) : packageRoot
}

/** Returns release 3.0, from which a cluster is upgraded under load. It is built if necessary. */
export function previousRelease(): Release {
  return { level: 5, dir: builtVersion('25e932b4f') }
}

/** Returns release 1.2, through which clusters of the levels 1 and 2 pass. It is built if necessary. */
export function levelThreeRelease(): Release {
  return { level: 3, dir: builtVersion('4446dfd7') }
}

function builtVersion(revision: string): string {
  const commit = resolveCommit(revision)
  const dir = join(
    process.env.SHOAL_UPGRADE_BUILD_DIR ?? join(packageRoot, '.cache/upgrade'),
    commit,
  )
  buildRevision(commit, dir)
  return dir
}

/** Builds the next version in `root`. */
export function buildNextVersion(root: string): void {
  install(packageRoot, root)
  const script = join(packageRoot, 'scripts/build')
  execFileSync(script, ['--next-level', join(root, 'native')], {
    env: clippyEnv(),
    stdio: ['ignore', 2, 2],
  })
  const path = join(root, 'src/data/protocol.ts')
  const text = readFileSync(path, 'utf8')
  const raised = text.replace(/(?<=const protocolM(?:in|ax) = )\d+/g, old => `${Number(old) + 1}`)
  assert.is.not(raised, text)
  writeFileSync(path, raised)
}
