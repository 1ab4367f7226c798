// Tests the report of a name whose newest backup a restore would refuse, with a target in a real directory.

import { mkdtempSync, renameSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { DirectoryBucket } from '../../../src/services/buckets/bucket.ts'
import { Archive } from '../../../src/services/protection/backups/format/archive.ts'
import type { Doubt, Entry } from '../../../src/services/protection/backups/format/catalog.ts'
import type { Manifest } from '../../../src/services/protection/backups/format/layout.ts'
import { backupFindings } from '../../../src/services/protection/backups/health.ts'
import { forgetTarget } from '../../../src/services/protection/backups/history/findings.ts'
import { checkReuse } from '../../../src/services/protection/backups/history/reused-names.ts'
import { displacedIn } from '../../../src/services/protection/backups/history/selection.ts'
import { Targets } from '../../../src/services/protection/backups/targets/targets.ts'
import type { SiteContext } from '../../../src/services/protection/jobs/job.ts'
import {
  applyCommand,
  changesThrough,
  overflowEventLog,
} from '../../helpers/fixtures/apply-command.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { unpackGoldenTarget } from '../../helpers/fixtures/golden-backups.ts'

const test = suite('reused backup names')
const dir = mkdtempSync(join(tmpdir(), 'shoal-reused-'))
test.after(() => rmSync(dir, { recursive: true }))

/** Returns a cluster whose volume 9 has followed volume 8 under release 1.1, which recorded no lineage. */
async function upgraded() {
  const state = { ...threePeers(), volumes: [makeVolume(9, 'gold')] }
  const path = mkdtempSync(join(dir, 'target-'))
  const place = { type: 'directory', path } as const
  state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  const cluster = {
    state: async () => structuredClone(state),
    catchUp: async () => undefined,
    data: {
      request: async (method: string) =>
        method === 'secret.seal' ? 'box' : { sealing_key: 'key' },
    },
    provided: (_: unknown, work: () => unknown) => work(),
    ...changesThrough(
      async () => structuredClone(state),
      command => assert.ok('applied' in applyCommand(state, command)),
    ),
  } as unknown as ClusterPort
  unpackGoldenTarget('plain', path)
  const open = () => new Archive('t', new DirectoryBucket(path), null)
  const golden = (await open().backups('gold'))[0]!.manifest!
  let year = 2090
  const put = (fields: Partial<Manifest>) =>
    open().manifests.put({ ...golden, chain: `${year++}${golden.chain.slice(4)}`, ...fields })
  for (const volume_id of [8, 9, 9]) await put({ volume_id })
  const backUp = async (fields: Partial<Manifest> = {}) => {
    await put({ volume_id: 9, ...fields })
    await checkReuse(cluster, open(), state.volumes[0]!)
  }
  const reports = () =>
    [state.events, backupFindings(state, 0)].map(
      all => all.filter(one => one.code === 'backup_name_reused').length,
    )
  return { state, cluster, path, backUp, reports }
}

test('a name is reported once, and stays in the status until a rollback', async () => {
  const { state, backUp, reports } = await upgraded()
  await backUp()
  assert.equal(reports(), [1, 1])
  assert.match(backupFindings(state, 0)[0]!.next!, 'shoal backup delete t/gold@SNAPSHOT')
  // An old release may have restored this volume, and a rollback would discard its writes.
  assert.not.match(JSON.stringify([backupFindings(state, 0), state.events]), /roll (it )?back/)
  overflowEventLog(state)
  await backUp()
  assert.equal(reports(), [0, 1])
  await backUp({ lineage: 'inherited' })
  assert.equal(reports(), [0, 0])
})

test('the record ends with its target', async () => {
  const { cluster, backUp, reports } = await upgraded()
  await backUp()
  await cluster.change(state => forgetTarget(state, 't'))
  assert.equal(reports(), [1, 0])
})

test('the record follows a target that moves with its backups', async () => {
  const { cluster, path, backUp, reports } = await upgraded()
  const secrets = { store: (_: object, save: (sealed: string) => unknown) => save('') }
  const targets = new Targets({ cluster, secrets, selfId: () => 1 } as unknown as SiteContext)
  const access = { endpoint: null, region: null, ca: null, key: null }
  const credentials = { access_key_id: null, secret_access_key: null }
  const moveTo = (to: string) =>
    targets.add({ name: 't', url: `file://${to}`, replace: true, ...access, ...credentials })
  await backUp()
  renameSync(path, `${path}-moved`)
  await moveTo(`${path}-moved`)
  assert.is(reports()[1], 1)
  await moveTo(mkdtempSync(join(dir, 'empty-')))
  assert.is(reports()[1], 0)
})

test('a backup that may be forged does not take a name over', () => {
  const entry = (volume_id: number, lineage: string, doubt: Doubt | null) =>
    ({ chain: '0-0-c-0', manifest: { volume_id }, lineage, doubt }) as Entry
  const around = (doubt: Doubt | null) =>
    displacedIn([entry(9, 'c-9', null), entry(1, 'other', doubt), entry(9, 'c-9', null)])
  assert.ok(around(null))
  assert.not(around('unsigned'))
})

test.run()
