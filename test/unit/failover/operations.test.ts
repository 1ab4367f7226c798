// Tests the operations that move a share, against the real state machine. The test sends the reports
// of the candidates.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ServicePhase } from '../../../src/data/state.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('share operations')

test('a share moves only to a standby, and is disabled only by force if clients may exist', async () => {
  const { api, cluster, close } = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'docs')] }
    data.selfId = 1
  })
  const service = async () => (await cluster.state()).services[0]!
  const report = async (peer: number, phase: ServicePhase) => {
    const { id, epoch, revision } = await service()
    const fields = { epoch, revision, error: null, size_bytes: 0, sealing_key: '0'.repeat(64) }
    await cluster.propose({ type: 'report_service', id, report: { peer, phase, ...fields } })
  }
  const set = (body: object) =>
    api.call('share.set', { params: { name: 'docs' }, body: body as never })
  try {
    const access = { networks: [], read_only_networks: [], squashes_root: true, users: [] }
    const protocol = {
      type: 'nfs' as const,
      address: '10.0.0.50/24',
      file_system: 'xfs',
      ...access,
    }
    const candidates = [2, 3].map(peer => ({ peer, portal: null, slot: 0 }))
    const settings = { candidates, is_enabled: true, protocol }
    await cluster.propose({ type: 'create_service', volume: 1, identity: '1'.repeat(32), settings })
    await cluster.propose({ type: 'assign_service', id: 1, expected: 0, owner: 2 })
    await report(3, 'unfit')
    assert.match(
      await set({ serve_on: 'p3' }).then(String, String),
      'p3 is not a standby of share docs',
    )
    await report(3, 'standby')
    const moved = set({ serve_on: 'p3' })
    await until('the assignment', async () => (await service()).owner === 3)
    await report(3, 'serving')
    assert.is((await moved).serving_peer, 'p3')
    assert.match(
      await set({ enabled: false }).then(String, String),
      'may be in use: p3 did not reply',
    )
    assert.is((await set({ enabled: false, force: true })).state, 'disabled')
  } finally {
    await close()
  }
})

test.run()
