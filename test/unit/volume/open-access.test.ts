// Tests what happens to the exports, hosts and attachments of an earlier release, and that no change opens a
// host unasked.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Command } from '../../../src/data/command.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { accessFindings } from '../../../src/services/volume/health/access-findings.ts'
import { keepActivations, mayActivate } from '../../../src/state/documents/activations.ts'
import { orderWipe, wipeEarlierBlocks, wipingVolumes } from '../../../src/state/documents/wipes.ts'
import { renewHolds } from '../../../src/state/exports/held-names.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('access from an earlier release')
const initiators = ['iqn.2026-01.test:old']
let fixture: ApiFixture

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'old'), makeVolume(2, 'new')] }
    data.selfId = 1
  })
})
test.after.each(() => fixture.close())

const findings = async () => accessFindings(await fixture.cluster.state())
const setHost = (body: object) =>
  fixture.api.call('host.set', { params: { name: 'old' }, body } as never)

/** Raises the level, and runs a step of the upgrade until it has nothing left to do. */
async function upgrade(step: (state: ClusterState) => Command[]): Promise<ClusterState> {
  await fixture.mutate(state => Object.assign(state, { level: 5, level_newest: 5 }))
  await fixture.cluster.change(step)
  const state = await fixture.cluster.state()
  assert.equal(step(state), [])
  return state
}

test('an export stays on the common socket, until the command of the status replaces it', async () => {
  const endpoint = { type: 'nbd_unix', path: '/run/nbd.sock' } as const
  const owner = { type: 'operator' } as const
  await fixture.cluster.change(() => ({
    type: 'create_export',
    volume: 1,
    peer: 1,
    endpoint,
    owner,
  }))
  const { id } = (await fixture.api.call('export.list'))[0]!
  const [finding] = await findings()
  assert.is(finding!.code, 'export_common_socket')
  assert.match(finding!.next!, `on p1: shoal export delete ${id} && shoal export create old`)
  await fixture.api.call('export.delete', { params: { id }, query: {} })
  await fixture.api.call('export.create', { body: { volume: 'old', kind: 'nbd' } })
  assert.equal(await findings(), [])
})

test('an open host is noted until it has a secret, or the operator declines', async () => {
  const host = { name: 'old', initiators, networks: [], chap: null }
  await fixture.cluster.change(() => ({ type: 'create_host', host }))
  assert.match((await findings())[0]!.next!, 'shoal host set old --chap')
  await setHost({ chap: 'none' })
  assert.equal(await findings(), [])
})

test('a host does not lose its only protection without --no-chap', async () => {
  const body = { name: 'old', initiators, networks: ['10.0.0.0/8'], chap: null, secret: null }
  assert.is((await fixture.api.call('host.create', { body })).credentials, null)
  await failure(setHost({ networks: [] }), 'usage')
  await setHost({ networks: [], chap: 'none' })
})

test('a host that writes through two peers is a warning', async () => {
  await fixture.mutate(state => {
    for (const peer of [1, 2]) {
      const access = [{ host: 'kvm', read_only: false }]
      const endpoint = {
        type: 'nbd_tls',
        address: `10.0.0.${peer}:1`,
        access,
        error: null,
      } as const
      state.exports.push({ id: peer, volume: 1, peer, endpoint, owner: { type: 'operator' } })
    }
  })
  const { code, next } = (await findings())[0]!
  assert.equal(
    [code, next],
    ['nbd_multipath', 'keep one path, or use iSCSI; on p2: shoal export delete 2'],
  )
})

test('the upgrade makes a reserved name last', async () => {
  await fixture.cluster.change(() => ({
    type: 'hold_name',
    claim: { kind: 'nbd', name: 'db', owner: 7 },
  }))
  const { held_names } = await upgrade(renewHolds)
  assert.equal(
    held_names.map(one => one.until_ms),
    [Number.MAX_SAFE_INTEGER],
  )
})

test('the upgrade lets a host keep activating what it has attached', async () => {
  const options = { handover_from: null, boot: null, no_probe: false }
  const device = { via: 'ublk', read_only: false, queues: 0, takeover: null, options } as const
  await fixture.cluster.change(() => ({ type: 'attach', volume: 1, peer: 1, ...device }))
  const state = await upgrade(keepActivations)
  assert.equal([mayActivate(state, 1), mayActivate(state, 2)], [true, false])
})

test('the upgrade overwrites the old blocks of encrypted volumes, and the status notes a cancellation', async () => {
  const key = { id: '01'.repeat(8), wrapper: '02'.repeat(8), sealed: '03'.repeat(92) }
  await fixture.mutate(state => {
    state.volumes[0]!.encryption = { kind: 'encrypted', key }
  })
  const state = await upgrade(wipeEarlierBlocks)
  assert.equal(
    wipingVolumes(state).map(one => one.name),
    ['old'],
  )
  await fixture.cluster.change(now => orderWipe(now, 1, 'cancelled'))
  const { code, next } = (await findings())[0]!
  assert.is(code, 'old_blocks_remain')
  assert.match(next!, 'shoal volume set old --encrypt')
})

test.run()
