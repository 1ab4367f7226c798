// Tests the errors for operations that conflict with a volume's attachments.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { ShoalError } from '../../../src/common/errors.ts'
import { refuseIfAttached } from '../../../src/state/exports/held-elsewhere.ts'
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

test.run()
