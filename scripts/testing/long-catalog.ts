// Lists the long tests, and says how each of them runs. A new test needs no entry here: it belongs to the
// area of its folder, to the gate and to the full run. A forgotten entry thus costs time, and never coverage.
import { globSync, readFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { crates } from './cargo.ts'
import type { Lane } from './pool.ts'
import { stateSpaces } from './state-space.ts'
import { isLongFile, rustTestArgs } from './tiers.ts'

/** A long test. The name of a short form ends in ` (short)`. */
export interface LongTest {
  name: string
  /** The stage by which `--only` selects the test. */
  stage: string
  /** The folder name of a crate, or the path of a TypeScript file relative to the repository. */
  subject: string
  /** The names by which `--area` selects the test: its crate, or its folders below `test`. */
  areas: string[]
  isShort: boolean
  lane: Lane
  /** The addon and the data process that it needs. The tests of a crate have their own programs. */
  addon?: 'checked' | 'shipped'
}

/** The stages of the gate and of the full run. */
export const longStages = ['rust', 'crash', 'search', 'unit', 'binding', 'e2e', 'vm']

/** The tests that the gate omits. Each pattern matches the start of a test's name. */
const notInGate = [
  // The gate has their short forms in `rust store`, `rust meta` and `rust sim`.
  /^(crash|search) /,
  // The gate has the same scenario with MinIO.
  /^e2e\/sites\/immutable-(ceph|seaweedfs)\./,
  // These check sizes that need a large machine. The gate has the same features in small clusters.
  /^e2e\/cluster\/(log-gossip|sixty-peers)\./,
  /^e2e\/disks\/large-disks\./,
  // The gate has the driver's common part in `e2e/platforms/cinder`, and revocation in `e2e/iscsi`.
  /^e2e\/platforms\/cinder-iscsi\./,
  // These run other projects' software in guests. The gate has the same faults in `vm/shared/multipath`.
  /^vm\/platforms\//,
  // No registry has the software that these need.
  /^e2e\/manual\//,
  // These check messages, displays and the form of interfaces.
  /^e2e\/console\//,
  /^e2e\/network\/lost-address\./,
  /^e2e\/monitoring\/(alerts|mail-tls|past-slowness|support-bundle|true-answers)\./,
  /^e2e\/cluster\/(hints|openapi|remote-api|true-reports)\./,
  /^e2e\/volumes\/(projects|share-server|volume-usage)\./,
  /^unit\/(cli|monitoring)\//,
  /^vm\/smart\./,
  // These check speed, or how soon a cluster finds its connections.
  /^e2e\/cluster\/(daemon-shutdown|qualify-limits)\./,
  /^e2e\/disks\/slow-/,
  /^e2e\/placement\/overload\./,
  /^unit\/sim\/gossip-simulator\./,
  /^e2e\/network\/(address-change|bad-port|gossip-healing|idle-connections|mesh|outage|path-mtu)\./,
  // These check recipes for a first installation, and the conformance of other software.
  /^e2e\/cluster\/(automation|demo-lifecycle|first-steps|guide-output|package)\./,
  /^e2e\/iscsi\/firmware\./,
  /^e2e\/platforms\/(csi-sanity|guide-disks)\./,
  /^e2e\/shares\/smbtorture\./,
  /^e2e\/volumes\/luks-recipe\./,
]

/** A TypeScript test has a short form if it imports this module. */
const sizeModule = 'test/helpers/size.ts'
/** These fixtures run the state machine in the test's process, which only the checked addon can do. */
const inProcessFixtures = /\b(applyCommand|PretendData|startApi|startRemoteApi)\b/
/**
 * The programs that need the machine's network, or a lock of its package managers. A test that downloads
 * through another program fails at its first download.
 */
const hostPrograms =
  /'(apt-get|cargo|go|micromamba|mvn|npm|prepare)'|bin\/pip'|scripts\/(build|package)'/

/** Lists all tests of the checkout `root` at their full size. */
export function fullRun(root: string): LongTest[] {
  const searches = stateSpaces.map(({ crate, name, stage }) => ({
    ...crateTest(root, crate, false),
    name,
    stage,
  }))
  return [...searches, ...testsOf(root, false)]
}

/** Lists the short form of every test that guards data. */
export function gate(root: string): LongTest[] {
  return testsOf(root, true).filter(test => !notInGate.some(pattern => pattern.test(test.name)))
}

/**
 * Lists the short forms of the long tests in `areas`.
 * @throws RangeError that lists the areas, if one of `areas` has no long test.
 */
export function testsInAreas(root: string, areas: readonly string[]): LongTest[] {
  const tests = testsOf(root, true).filter(one => one.stage === 'rust' || isLongFile(one.subject))
  const known = new Set(tests.flatMap(test => test.areas))
  const unknown = areas.find(area => !known.has(area))
  if (unknown !== undefined)
    throw new RangeError(`there is no area "${unknown}", only ${[...known].sort().join(', ')}`)
  return tests.filter(test => test.areas.some(area => areas.includes(area)))
}

/** Returns part `number` of `count`, which counts from 1. Neighbours in the list go to different parts. */
export function partOf(tests: readonly LongTest[], number: number, count: number): LongTest[] {
  return tests.filter((_, index) => index % count === number - 1)
}

function testsOf(root: string, wantsShort: boolean): LongTest[] {
  // The tests of `control` only compare generated files, which `npm test` does too.
  const ofCrates = crates(root)
    .filter(crate => crate !== 'control')
    // The full form of `sim` is `search replication`, which has a faster build.
    .map(crate => crateTest(root, crate, wantsShort || crate === 'sim'))
  // The tests of `npm test` that start real processes run again, because it tests another build.
  const ofFiles = globSync('test/**/*.test.ts', { cwd: root })
    .filter(path => isLongFile(path) || /^test\/(binding|e2e|vm)\//.test(path))
    .sort()
    .map(path => fileTest(root, path, wantsShort))
  return [...ofCrates, ...ofFiles]
}

function crateTest(root: string, crate: string, wantsShort: boolean): LongTest {
  const isShort = wantsShort && hasSizes(root, crate)
  const name = nameOf(`rust ${crate}`, isShort)
  return { name, stage: 'rust', subject: crate, areas: [crate], isShort, lane: 'rust' }
}

function hasSizes(root: string, crate: string): boolean {
  if (rustTestArgs('gate', crate)!.length > 0) return true
  const sources = globSync(`native/crates/${crate}/**/*.rs`, { cwd: root })
  return sources.some(path => readFileSync(join(root, path), 'utf8').includes('SHOAL_SIM_LONG'))
}

function fileTest(root: string, path: string, wantsShort: boolean): LongTest {
  const modules = modulesOf(root, path)
  const isShort = wantsShort && modules.has(sizeModule)
  const areas = dirname(relative('test', path)).split('/')
  const stage = areas[0]!
  const isInProcess = stage === 'unit' || inProcessFixtures.test(modules.get(path)!)
  return {
    name: nameOf(relative('test', path), isShort),
    stage,
    subject: path,
    areas,
    isShort,
    lane: laneOf(path, modules),
    addon: isInProcess ? 'checked' : 'shipped',
  }
}

function laneOf(path: string, modules: ReadonlyMap<string, string>): Lane {
  if (path.endsWith('.timed.test.ts')) return 'alone'
  if (path.startsWith('test/vm/')) return 'host'
  if ([...modules.values()].some(text => hostPrograms.test(text))) return 'host'
  return path.startsWith('test/e2e/soak/') ? 'soak' : 'isolated'
}

/** Returns the texts of a test file and of the modules below `test` that it imports, by their paths. */
function modulesOf(root: string, path: string): Map<string, string> {
  const read = (module: string) => readFileSync(join(root, module), 'utf8')
  const modules = new Map([[path, read(path)]])
  for (const [module, text] of modules) {
    for (const [, target] of text.matchAll(/(?:from|import)\s*\(?'(\.[^']+)'/g)) {
      const imported = join(dirname(module), target!)
      if (imported.startsWith('test/') && !modules.has(imported))
        modules.set(imported, read(imported))
    }
  }
  return modules
}

function nameOf(fullName: string, isShort: boolean): string {
  return isShort ? `${fullName} (short)` : fullName
}
