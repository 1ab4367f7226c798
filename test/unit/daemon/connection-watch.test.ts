// Tests what a peer reports about exports that accept no new client.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ConnectionWatch } from '../../../src/daemon/connection-watch.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('connection watch')

test('an export that has all its connections, or no socket, is an error until that ends', async () => {
  const { cluster, data, dir, close } = await startApi()
  try {
    const device = { volume_id: 1, volume: 'db', exported: true, clients: 256 }
    data.overrides.set('device.list', () => [device])
    const path = join(dir, 'db.sock')
    const exports = [{ id: 1, volume: 1, peer: 1, endpoint: { type: 'nbd_unix', path } }]
    const state = async () => ({ ...threePeers(), exports })
    const watch = new ConnectionWatch({ data: cluster.data, state } as ClusterPort, { peerId: 1 })
    const found = async () => {
      await watch.check()
      return watch.findings().map(one => `${one.health} ${one.code}`)
    }
    assert.equal(await found(), ['error connections_refused'], 'a socket may be about to open')
    device.clients = 255
    assert.equal(await found(), ['error listen_failed'])
    writeFileSync(path, '')
    assert.equal(await found(), [])
  } finally {
    await close()
  }
})

test.run()
