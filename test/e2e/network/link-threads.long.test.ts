// Runs verified I/O through link threads while a peer dies and returns, and checks the placement of
// volumes on I/O threads.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { envName } from '../../../src/common/config.ts'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readExposition } from '../../helpers/prometheus.ts'

const test = suite('link threads')
const demo = new DemoCluster()
const settings = [envName('data.io_threads'), envName('data.link_threads')]
before(test, async () => {
  for (const name of settings) process.env[name] = '2'
  await demo.up()
})
test.after(async () => {
  for (const name of settings) delete process.env[name]
  await demo.down()
})

const api = () => apiOf(demo.peer('p1').server)
const metric = async (series: string, peer = 'p1') =>
  readExposition(await apiOf(demo.peer(peer).server).text('/metrics')).get(series)

async function waitForLent(count: number, load?: Load, peer = 'p1'): Promise<void> {
  const isReached = async () => {
    load?.assertRunning()
    return (await metric('shoal_link_thread_connections{}', peer)) === count || undefined
  }
  assert.ok(await poll(hangGuardMs, 50, isReached), `${peer} has not lent ${count} connections`)
}

test('verified I/O continues through the death and the return of a peer', async () => {
  const deep = ['--rw=randwrite', '--bs=16k', '--iodepth=64', '--size=8M']
  const load = Load.verified(demo.uri, untilStopped, deep)
  try {
    await waitForLent(2, load)
    await waitForLent(1, load, 'p2')
    await demo.act('kill', 'p3')
    await load.waitForProgress(api(), 'demo')
    await waitForLent(1, load)
    await demo.act('start', 'p3')
    await waitForLent(2, load)
    await load.waitForProgress(api(), 'demo')
    await load.stop()
  } finally {
    load.kill()
  }
})

test('the connections return, and a lone request bypasses the link threads', async () => {
  for (const { name } of demo.peers) await waitForLent(0, undefined, name)
  const passed = await metric('shoal_link_thread_requests_total{}')
  assert.ok(passed! > 0)
  await qemuIo(demo.uri, 'write -P 7 0 4k', 'read -P 7 0 4k')
  assert.is(await metric('shoal_link_thread_requests_total{}'), passed)
})

test('a second volume gets the other I/O thread, although its ID has the same parity', async () => {
  for (const name of ['unused', 'second']) await createVolume(api(), name, 2 ** 24)
  const { uri } = await exportAt(api(), 'second', { limitMs: hangGuardMs })
  await qemuIo(uri, 'write -P 8 0 4k', 'read -P 8 0 4k')
  const threadOf = (name: string) => metric(`shoal_volume_io_thread{volume="${name}"}`)
  assert.equal([await threadOf('demo'), await threadOf('second')].sort(), [0, 1])
})

test('link threads decrypt large reads, and a small read finds the same data', async () => {
  await demo.json('p1', 'key', 'create', '--recovery-file', join(demo.dir, 'recovery-key'))
  await demo.json('p1', 'volume', 'create', 'secret', '--size=16MiB', '--encrypt')
  const { uri } = await exportAt(api(), 'secret', { limitMs: hangGuardMs })
  const deep = ['--rw=write', '--bs=256k', '--iodepth=32', '--size=8M']
  const load = Load.verified(uri, untilStopped, deep)
  try {
    const hasDecrypted = async () => {
      load.assertRunning()
      return (await metric('shoal_link_thread_decryptions_total{}'))! >= 32 || undefined
    }
    assert.ok(await poll(hangGuardMs, 50, hasDecrypted))
    await load.stop()
  } finally {
    load.kill()
  }
  const afterHole = [
    'read -P 9 -s 64k -l 128k 9M 256k',
    'read -P 0 -l 64k 9M 256k',
    'read -P 9 9280k 4k',
  ]
  await qemuIo(uri, 'write -P 9 9280k 128k', ...afterHole)
})

test.run()
