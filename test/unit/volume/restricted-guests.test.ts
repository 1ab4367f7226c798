// Tests what the members report about the virtual machines of restricted clients in a full pool.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { ExportRecord, VolumeRecord } from '../../../src/data/state.ts'
import { restrictedGuestFindings } from '../../../src/services/volume/health/client-findings.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

test('a full disk names the volumes that such machines write to', () => {
  const state = threePeers()
  const attachments = [{ peer: 3, read_only: false }] as VolumeRecord['attachments']
  state.volumes.push({ ...makeVolume(1, 'vm'), attachments })
  state.exports.push({ volume: 1, peer: 3, endpoint: { type: 'vhost_user' } } as ExportRecord)
  const found = (...full: number[]) => restrictedGuestFindings(state, new Set(full))
  assert.equal(found(1), [], 'a member publishes its own')
  state.peers[2]!.grants = []
  assert.equal(found(), [])
  assert.match(found(1)[0]!.message, 'new space in vm on p3')
})

test.run()
