// Tests that the requests which one peer holds become findings on every peer.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { Hold, ServedDevice } from '../../../src/data/protocol.ts'
import { heldRequestFindings } from '../../../src/services/volume/health/held-requests.ts'
import { LocalClients } from '../../../src/services/volume/local-clients.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const volumes = [makeVolume(1, 'db'), makeVolume(2, 'vm')]

test('each kind of hold has its own reason', () => {
  const holds: { [Type in Hold['type']]: Extract<Hold, { type: Type }> } = {
    writer: { type: 'writer', host: 'a', rival: 'b' },
    process: { type: 'process', host: 'a', pid: 7 },
    barred: { type: 'barred', host: 'a' },
    record: { type: 'record', host: 'a' },
    predecessor: { type: 'predecessor' },
    limit: { type: 'limit' },
    head: { type: 'head' },
    replicas: { type: 'replicas' },
  }
  const held = Object.values(holds).map(hold => ({ volume: 1, hold }))
  const findings = heldRequestFindings({ ...threePeers(), volumes }, 1, held)
  assert.is(new Set(findings.map(one => one.message)).size, held.length)
})

test('another peer reports the held volumes together, until their requests have ended', async () => {
  let served = [1, 2, 2].map(id => ({ volume_id: id, held: { type: 'limit' } }) as ServedDevice)
  const fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes }
    data.selfId = 1
    data.overrides.set('device.list', () => served)
  })
  const seenBySecondPeer = async () => {
    await new LocalClients(fixture.cluster).publish(1)
    return heldRequestFindings(await fixture.cluster.state(), 2, []).map(one => one.message)
  }
  try {
    assert.match((await seenBySecondPeer()).join(), /^requests to db, vm on p1 .* limits/)
    served = []
    assert.equal(await seenBySecondPeer(), [])
  } finally {
    await fixture.close()
  }
})

test.run()
