// Tests the errors for operations that conflict with a volume's attachments.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { ShoalError } from '../../../src/common/errors.ts'
import type { ClusterState, ExportRecord } from '../../../src/data/state.ts'
import { refuseIfAttached } from '../../../src/state/exports/held-elsewhere.ts'
import { refuseIfReceiving } from '../../../src/state/exports/transfer-exports.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

test('a refusal names every peer that uses a shared volume', () => {
  const attachments = [1, 3].map(
    peer => ({ peer, generation: peer, via: 'ublk', read_only: false, queues: 0 }) as const,
  )
  const volume = { ...makeVolume(1, 'gfs'), shared: true, attachments }
  assert.throws(
    () => refuseIfAttached(threePeers(), volume),
    (thrown: ShoalError) => thrown.why === 'all its users must release it: p1, p3',
  )
})

test('a refusal names the import or the restore that is filling the volume', () => {
  const attachment = { peer: 1, generation: 1, via: 'export', read_only: false, queues: 0 } as const
  const volume = { ...makeVolume(1, 'db'), attachments: [attachment] }
  const transfer = { id: 1, volume: 1, peer: 1, owner: { type: 'transfer', id: 't' } }
  const state = { ...threePeers(), volumes: [volume], exports: [transfer as ExportRecord] }
  const marked = { ...volume, labels: { 'shoal.import': 'db' } }
  const importing = { ...state, volumes: [marked] }
  const advises = (command: string) => (thrown: ShoalError) => thrown.next!.endsWith(command)
  for (const refuse of [refuseIfAttached, refuseIfReceiving])
    assert.throws(() => refuse(importing, marked), advises('shoal task cancel import-db'))
  const restores = [{ volume: 1, is_done: false }] as ClusterState['sites']['restores']
  const restoring = { ...state, sites: { ...state.sites, restores } }
  assert.throws(() => refuseIfAttached(restoring, volume), advises('shoal backup cancel db'))
})

test.run()
