// Lists the tests of the gate and of the full run (docs/decisions/0171-a-gate-and-a-full-run.md).
// A new test needs no entry here: it belongs to both, unless it is named as one that guards no data.
import { relative } from 'node:path'
import { crates, crateTest } from './cargo.ts'
import type { Test } from './inputs/cache.ts'
import { Digests } from './inputs/digests.ts'
import { Tree } from './inputs/tree.ts'
import { stateSpaces } from './state-space.ts'
import { isLongFile, type LongTier, rustTestArgs } from './tiers.ts'

/** A test of the gate or of the full run. The name of a short form ends in ` (short)`. */
export interface LongTest extends Test {
  /** The stage by which `--only` selects the test. */
  stage: string
  isShort: boolean
  /** The addon and the data process that it needs. The tests of a crate have their own programs. */
  addon?: 'checked' | 'shipped'
}

/** The stages of the gate and of the full run. */
export const longStages = ['rust', 'crash', 'search', 'unit', 'binding', 'e2e', 'vm']

/** The tests that the gate omits. Each pattern matches the start of a test's name. */
export const notInGate = [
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
  /^e2e\/monitoring\/(alerts|mail-tls|support-bundle|true-answers)\./,
  /^e2e\/cluster\/(hints|openapi|remote-api|true-reports)\./,
  /^e2e\/volumes\/(projects|share-server|volume-usage)\./,
  /^unit\/(cli|monitoring)\//,
  /^vm\/smart\./,
  // These check speed, or how soon a cluster finds its connections.
  /^e2e\/cluster\/(daemon-shutdown|qualify-limits)\./,
  /^e2e\/disks\/slow-/,
  /^e2e\/placement\/overload\./,
  /^e2e\/network\/(address-change|bad-port|idle-connections|mesh|outage|path-mtu)\./,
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
const shortSuffix = ' (short)'

/** Returns the name of the full form of a test. */
export function fullNameOf(name: string): string {
  return name === `rust sim${shortSuffix}` ? 'search replication' : name.replace(shortSuffix, '')
}

/** The long tests of one checkout. */
export class LongCatalog {
  readonly digests: Digests

  /** @throws If `root` is not a checkout of git. */
  constructor(root: string) {
    const tree = Tree.read(root)
    if (!tree) throw new Error(`the long tests need a checkout of git, and ${root} is none`)
    this.digests = new Digests(tree)
  }

  /** Lists the tests of `tier`. A test without a short form is the same in both, and has one result. */
  testsOf(tier: LongTier): LongTest[] {
    const ofStateSpaces = stateSpaces.map(({ crate, name, stage }) => ({
      ...crateTest(crate, name),
      stage,
      isShort: false,
    }))
    const tests = [...this.#crates(tier), ...ofStateSpaces, ...this.#files(tier)]
    if (tier === 'long') return tests
    return tests.filter(test => !notInGate.some(pattern => pattern.test(test.name)))
  }

  /** Names the results of both tiers, in sorted order. */
  names(): string[] {
    const tests = [...this.testsOf('gate'), ...this.testsOf('long')]
    return [...new Set(tests.map(test => test.name))].sort()
  }

  #crates(tier: LongTier): LongTest[] {
    // The tests of `control` only compare generated files, which `npm test` does too.
    const tested = crates(this.digests.tree.root).filter(crate => crate !== 'control')
    return tested.map(crate => {
      // The full form of `sim` is `search replication`, which has a faster build.
      const isShort = (tier === 'gate' || crate === 'sim') && this.#hasSizes(crate)
      return inForm(crateTest(crate), 'rust', isShort)
    })
  }

  #hasSizes(crate: string): boolean {
    if (rustTestArgs('gate', crate)!.length > 0) return true
    const sources = this.digests.tree.below(`native/crates/${crate}`)
    return sources.some(path => this.digests.textOf(path).includes('SHOAL_SIM_LONG'))
  }

  /** The tests of `npm test` that start real processes run again, because it tests another build. */
  #files(tier: LongTier): LongTest[] {
    const paths = this.digests.tree
      .below('test')
      .filter(path => path.endsWith('.test.ts'))
      .filter(path => isLongFile(path) || /^test\/(binding|e2e|vm)\//.test(path))
    return paths.map(module => {
      const name = relative('test', module)
      const isShort = tier === 'gate' && this.digests.modulesOf(module).includes(sizeModule)
      const test = { name, subject: { module }, variant: 'long', programs: [] }
      const stage = name.split('/')[0]!
      const isInProcess = stage === 'unit' || inProcessFixtures.test(this.digests.textOf(module))
      return { ...inForm(test, stage, isShort), addon: isInProcess ? 'checked' : 'shipped' }
    })
  }
}

function inForm(test: Test, stage: string, isShort: boolean): LongTest {
  return { ...test, name: isShort ? test.name + shortSuffix : test.name, stage, isShort }
}
