// Tests which peer ends a freeze that was left behind, and when the status reports one.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { withDocument } from '../../../src/data/documents.ts'
import type { VolumeRecord } from '../../../src/data/state.ts'
import { freezeFindings } from '../../../src/services/volume/health/freeze-findings.ts'
import { freezes, thawerOf } from '../../../src/state/documents/freezes.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const freeze = { peer: 2, since_ms: 0 }

test('the thaw follows a guest that has migrated', () => {
  const thawer = (...peers: number[]) => {
    const attachments = peers.map(peer => ({ peer })) as VolumeRecord['attachments']
    const volume = { ...makeVolume(1, 'vm'), attachments, is_handing_over: peers.length > 1 }
    return thawerOf({ ...threePeers(), leader: 1 }, volume, freeze)
  }
  assert.equal([thawer(2), thawer(2, 3), thawer(3), thawer()], [2, null, 3, 1])
})

test('a freeze is an error once it has lasted for a minute', () => {
  const empty = { ...threePeers(), volumes: [makeVolume(1, 'vm')] }
  const state = withDocument(empty, freezes.write(empty, '1', freeze))
  const codesAt = (ms: number) => freezeFindings(state, ms).map(one => one.code)
  assert.equal([codesAt(30_000), codesAt(61_000)], [[], ['volume_frozen']])
})

test.run()
