// Forms a cluster of peers that listen and advertise by host name and by IPv6 address.

import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('address forms')
const root = mkdtempSync(join(tmpdir(), 'shoal-addresses-'))
const daemons: ChildProcess[] = []
test.after(async () => {
  await Promise.all(daemons.map(daemon => daemon.kill() && once(daemon, 'exit')))
  rmSync(root, { recursive: true })
})

async function start(name: string, host: string, advertised: string) {
  const [data, gossip] = await findFreePorts(2, systemRandom)
  const env = {
    ...process.env,
    SHOAL_DOCKER_ENABLED: 'false',
    SHOAL_NET_LISTEN: `${host}:${data}`,
    SHOAL_GOSSIP_LISTEN: `${host}:${gossip}`,
    SHOAL_NET_ADVERTISE: `${advertised}:${data}`,
  }
  const dir = join(root, name)
  daemons.push(
    spawn(shoalPath, ['daemon', 'run', '--dir', dir, '--name', name], { env, stdio: 'ignore' }),
  )
  const api = apiOf(peerPaths(dir).apiSocket)
  assert.ok(await poll(hangGuardMs, 100, () => api.text('/readyz').catch(() => undefined)), name)
  return api
}

type Pair = [founder: ApiClient, joiner: ApiClient]

async function formCluster([founder, joiner]: Pair): Promise<void> {
  await founder.call('cluster.init', { body: { name: 'mixed' } })
  const { token } = await founder.call('cluster.token', { body: { ttl_ms: 3_600_000 } })
  await joiner.call('cluster.join', { body: { token } })
}

/** Asserts that each peer reaches the data port and the gossip port of every peer. */
async function assertLinked(peers: Pair): Promise<void> {
  for (const api of peers) {
    let links: unknown
    const isLinked = async () => {
      const check = (await api.call('doctor.show')).checks.find(one => one.name === 'links')
      links = check
      return check?.result === 'ok' || undefined
    }
    assert.ok(await poll(hangGuardMs, 200, isLinked), JSON.stringify(links))
  }
}

test('peers find each other by host name and by IPv6 address', async () => {
  const [named, ipv6] = await Promise.all([
    start('named', 'localhost', 'localhost'),
    start('ipv6', '[::]', '[::1]'),
  ])
  await formCluster([named, ipv6])
  const { addresses } = await ipv6.call('peer.show', { params: { name: 'ipv6' } })
  assert.ok(addresses.length > 0 && addresses.every(one => one.includes('[::1]:')), `${addresses}`)
  await assertLinked([named, ipv6])
})

test('peers that listen on [::] accept connections over IPv4', async () => {
  const peers = await Promise.all([
    start('dual1', '[::]', '127.0.0.1'),
    start('dual2', '[::]', '127.0.0.1'),
  ])
  await formCluster(peers)
  await assertLinked(peers)
})

test.run()
