// Creates volumes with the options of storage classes, through the CSI controller and a limited token.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { status } from '@grpc/grpc-js'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { toCsiError } from '../../../src/drivers/csi/errors.ts'
import type { ContentSource } from '../../../src/drivers/csi/messages.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('storage classes')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const mib = 2 ** 20
let limited: ApiClient

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  for (const name of ['one', 'slow']) await createPolicy(api(), name, { copies: 1, pg_count: 4 })
  await api().call('policy.set', { params: { name: 'slow' }, body: { iops_max: 1000 } })
  await demo.json('p1', 'key', 'create', '--recovery-file', join(demo.dir, 'recovery.key'))
  const body = { name: 'k8s', role: 'operator', prefix: 'k8s-', ttl_ms: 86_400_000 } as const
  const { token } = await api().call('token.create', { body })
  const { url, ca_file } = demo.peer('p1')
  limited = new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') })
})
test.after(() => demo.down())

const show = (name: string) => api().call('volume.show', { params: { name: `k8s-${name}` } })
const uriOf = async (name: string) => (await exportAt(api(), name, { limitMs: hangGuardMs })).uri
const copyOf = (name: string) => ({ volume: { volume_id: `k8s-${name}` }, snapshot: null })

/** Returns the volume that the controller has created, after it has also accepted a retry. */
async function create(
  name: string,
  parameters: Record<string, string>,
  source: ContentSource | null = null,
  sizeMib = 16,
) {
  for (const _ of ['the call', 'its retry']) {
    await new VolumeService(limited, 'k8s-').CreateVolume({
      name,
      capacity_range: { required_bytes: sizeMib * mib, limit_bytes: 0 },
      volume_capabilities: [{ block: {}, mount: null, access_mode: { mode: 1 } }],
      parameters: { policy: 'one', ...parameters },
      mutable_parameters: {},
      volume_content_source: source,
    })
  }
  return show(name)
}

async function refusal(call: Promise<unknown>): Promise<string> {
  const { code, message } = await call.then(() => toCsiError('it succeeded'), toCsiError)
  return `${status[code]}: ${message}`
}

test('a new volume gets each option', async () => {
  const { encrypted, thick } = await create('secret', { encrypt: 'true', thick: 'true' })
  assert.equal([encrypted, thick], [true, true])
  const plain = await create('plain', { compress: 'true', iopsMax: '500', bandwidthMax: '20MiB' })
  assert.equal([plain.compressed, plain.encrypted, plain.thick], [true, false, false])
  assert.equal(plain.limits, { iops_max: 500, bandwidth_max: 20 * mib })
})

test('a copy gets the options of its own class, and keeps no unencrypted parent', async () => {
  await qemuIo(await uriOf('k8s-plain'), 'write -P 7 0 64k')
  const options = { encrypt: 'true', thick: 'true', iopsMax: '400' }
  const faster = create('copy', { ...options, iopsMax: '900' }, copyOf('plain'))
  assert.match(await refusal(faster), 'can only lower the limits')
  await failure(show('copy'), 'not_found')
  const copy = await create('copy', options, copyOf('plain'))
  assert.equal([copy.encrypted, copy.thick, copy.limits.iops_max], [true, true, 400])
  await until('the flatten', async () => (await show('copy')).parent === null)
  await qemuIo(await uriOf('k8s-copy'), 'read -P 7 0 64k')
  const snapshot = { snapshots: ['k8s-plain@s'], keep_ms: null, lock_ms: null, freeze: false }
  await api().call('snapshot.create', { body: snapshot })
  const source = { volume: null, snapshot: { snapshot_id: 'k8s-plain@s' } }
  assert.not.ok((await create('restored', { compress: 'false' }, source)).compressed)
})

test('a class that cannot be honoured leaves no volume', async () => {
  const cases: [Promise<unknown>, RegExp][] = [
    [create('a', { policy: 'slow', iopsMax: '1001' }), /^INVALID_ARGUMENT.*1000 IOPS/],
    [create('b', { compress: 'true' }, copyOf('secret')), /^INVALID_ARGUMENT.*encrypted/],
    [create('c', { thick: 'true' }, null, 4096), /^RESOURCE_EXHAUSTED/],
  ]
  const refusals = await Promise.all(cases.map(([call]) => refusal(call)))
  for (const [at, text] of refusals.entries()) assert.match(text, cases[at]![1])
  for (const name of ['a', 'b', 'c']) await failure(show(name), 'not_found')
})

test('the same holds for a snapshot whose claim was deleted, and after the purge', async () => {
  const { id } = await create('gone', { policy: 'slow', encrypt: 'true' })
  await demo.json('p1', 'snapshot', 'create', 'k8s-gone@s')
  await new VolumeService(limited, 'k8s-').DeleteVolume({ volume_id: 'k8s-gone' })
  const source = { volume: null, snapshot: { snapshot_id: `k8s-gone~${id}@s` } }
  for (const isPurged of [false, true]) {
    if (isPurged) await demo.json('p1', 'volume', 'purge', 'k8s-gone', '--confirm', 'k8s-gone')
    const text = await refusal(create('d', { compress: 'true' }, source))
    assert.match(text, /^INVALID_ARGUMENT.*encrypted/)
    await failure(show('d'), 'not_found')
  }
})

test('a copy whose space cannot be reserved is deleted again', async () => {
  const call = create('huge', { thick: 'true' }, copyOf('plain'), 4096)
  assert.match(await refusal(call), /^RESOURCE_EXHAUSTED/)
  await failure(show('huge'), 'not_found')
})

test('the token can lower a limit, but neither raise nor remove it', async () => {
  await create('slow', { policy: 'slow', iopsMax: '1000' })
  const limit = (iops_max: number | null) =>
    limited.call('volume.set', { params: { name: 'k8s-slow' }, body: { iops_max } })
  assert.is((await limit(100)).limits.iops_max, 100)
  for (const value of [101, null]) await failure(limit(value), 'denied')
})

test.run()
