// Runs libiscsi's iscsi-test-cu. That program counts a test as passed if the target lacks its command,
// so every skip must be listed here with its reason.
import * as assert from 'uvu/assert'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import type { IscsiCluster } from '../../helpers/cluster/iscsi-cluster.ts'

/** The texts of the allowed `[SKIPPED]` lines, each with the reason. */
const allowedSkips: [RegExp, string][] = [
  [/^--allow-sanitize flag is not set/, 'SANITIZE is not supported'],
  [/^READDEFECTDATA1[02] is not implemented/, 'a volume has no defect list'],
  [/^(ORWRITE|WRITEATOMIC16) is not implemented/, 'these optional commands are not supported'],
  [/^BLK_TO_BLK_OFF_SEG_DESCR not supported/, 'EXTENDED COPY has no optional byte offsets'],
  [/^(Logical unit|Media) is not removable/, 'a volume is a fixed disk'],
  [/^WRITESAME1[06] does not support 0-blocks/, 'the block limits demand a length (WSNZ)'],
  [/^This test requires an iSCSI session with CHAP/, 'QEMU and the unit tests cover CHAP'],
]

/** The tests that cannot run with the others, each with the reason. */
const specialTests: Record<string, string> = {
  'ReadOnly.ReadOnlySBC': 'it needs a read-only host, and runs separately',
  'iSCSITMF.LUNResetSimpleAsync':
    'it fails on every target (test/upstream-faults/libiscsi-lun-reset-test.sh); ' +
    'four other tests reset the LUN',
  'GetLBAStatus.UnmapSingle':
    'it assumes equal logical and physical blocks, and with those of 4096 bytes it exceeds the ' +
    'maximum transfer length (test/upstream-faults/libiscsi-unmap-single-test.sh); ' +
    'volume-kinds.long.test.ts checks the map with QEMU instead',
  'iSCSISendTargets.Invalid':
    'in libiscsi 1.20 it expects errors where RFC 7143 prescribes NotUnderstood or an empty list',
}

/** Returns the names of all other tests, such as `Read16.Simple`. */
export async function ordinaryTests(): Promise<string[]> {
  const all = (await tool('iscsi-test-cu', '--list')).match(/(?<=^ALL\.)\w+\.\S+$/gm)!
  return all.filter(name => !(name in specialTests))
}

/**
 * Runs suites or single tests, such as `Read16` or `Read16.Simple`, on two paths of one volume. They
 * mostly use a gateway without the head. The head may follow that writer, and the suites take the
 * resulting unit attention for a failure, so they are then repeated. Each move makes the next one wait
 * twice as long.
 */
export async function runSuites(
  cluster: IscsiCluster,
  volume: string,
  names: string[],
): Promise<void> {
  const { other, head } = await cluster.paths(volume)
  try {
    await runOnce([other.uri, head.uri], names)
  } catch (thrown) {
    if ((await cluster.paths(volume)).head.peer === head.peer) throw thrown
    await runSuites(cluster, volume, names)
  }
}

async function runOnce(uris: [string, string], names: string[]): Promise<void> {
  const tests = names.map(name => `ALL.${name}`).join(',')
  const output = await tool('iscsi-test-cu', '--dataloss', '--fail', '--test', tests, ...uris)
  const summaries = [...output.matchAll(/^ +tests +\d+ +(\d+) +\d+ +(\d+)/gm)]
  const sum = (column: number) => summaries.reduce((total, one) => total + Number(one[column]), 0)
  assert.ok(sum(1) >= names.length && sum(2) === 0, output)
  const skips = [...output.matchAll(/\[SKIPPED\] (.*)/g)].map(match => match[1]!)
  const unexpected = skips.filter(text => !allowedSkips.some(([pattern]) => pattern.test(text)))
  assert.equal([...new Set(unexpected)], [])
}
