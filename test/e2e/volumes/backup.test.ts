// Sends and receives snapshots through pipes, and undoes a receive whose daemon is killed.
// backup.long.test.ts compares the streams with those of Ceph's rbd.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('backup')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const increment = join(demo.dir, 'increment')
const contentOfA = ['read -P 1 0 2M', 'read -P 0 2M 14M']
const contentOfB = ['read -P 0 0 64k', 'read -P 1 64k 1984k', 'read -P 2 8M 4M']

/** Runs a shell script in which `$0` is the CLI. */
function sh(script: string): Promise<string> {
  const server = `SHOAL_SERVER=${demo.peer('p1').server}`
  return tool('env', server, 'bash', '-eo', 'pipefail', '-c', script, shoalPath)
}

async function onVolume(volume: string, ...commands: string[]): Promise<void> {
  const { id, uri } = await exportAt(api(), volume, { limitMs: hangGuardMs })
  await qemuIo(uri, ...commands)
  await api().call('export.delete', { params: { id }, query: { force: true } })
}

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await demo.json('p1', 'policy', 'create', 'one', '--replicas', '1', '--groups', '4')
  await createVolume(api(), 'src', 2 ** 24, 'one')
  await onVolume('src', 'write -P 1 0 2M')
  await demo.json('p1', 'snapshot', 'create', 'src@a')
  await onVolume('src', 'write -z -u 0 64k', 'write -P 2 8M 4M')
  await demo.json('p1', 'snapshot', 'create', 'src@b')
})
test.after(() => demo.down())

test('a full stream creates a copy of its snapshot', async () => {
  await sh('"$0" snapshot send src@a | "$0" snapshot receive dst --policy one')
  await onVolume('dst@a', ...contentOfA)
})

test('a stream may be compressed by pzstd, which begins with a skippable frame', async () => {
  const pzstd = installedProgram('zstd', '/usr/bin/pzstd')
  await sh(`"$0" snapshot send src@a | ${pzstd} -c | "$0" snapshot receive packed --policy one`)
  await onVolume('packed@a', ...contentOfA)
})

test('a volume does not shrink below its file system', async () => {
  const image = join(demo.dir, 'ext2')
  await tool('/sbin/mke2fs', '-q', '-b', '4096', '-N', '16', image, '12M')
  await createVolume(api(), 'fs', 2 ** 24, 'one')
  await onVolume('fs', `write -s ${image} 0 1M`)
  const shrink = (size: string) =>
    demo.shoal('p1', 'volume', 'resize', 'fs', size, '--shrink', '--force')
  assert.match((await shrink('8MiB')).stderr, 'an ext file system that does not fit')
  assert.match((await shrink('12MiB')).stdout, /size +12MiB/)
})

test('a restarted peer undoes the receive that its crash interrupted', async () => {
  await sh(`"$0" snapshot send src@b --from a > ${increment}`)
  const usedBytes = async () => (await api().call('volume.show', { params: { name: 'dst' } })).used
  // A store that replies late is left out, and there is no other.
  const usedBefore = (await poll(hangGuardMs, 100, async () => (await usedBytes()) ?? undefined))!
  const env = { ...process.env, SHOAL_SERVER: demo.peer('p1').server }
  const receive = spawn(shoalPath, ['snapshot', 'receive', 'dst'], { env, timeout: hangGuardMs })
  const ended = once(receive, 'exit')
  receive.stdin.on('error', () => undefined)
  receive.stdin.write(readFileSync(increment).subarray(0, -1))
  await until('received data', async () => (await usedBytes())! > usedBefore)
  await demo.killAtOnce('p1')
  assert.is.not((await ended)[0], 0)
  await demo.act('start', 'p1')
  await until('the release', async () => (await api().call('export.list')).length === 0)
  await until('the rollback', async () => (await usedBytes()) === usedBefore)
  await onVolume('dst', ...contentOfA)
})

test('an incremental stream brings the copy up to date', async () => {
  await sh(`"$0" snapshot receive dst < ${increment}`)
  await onVolume('dst@b', ...contentOfB)
  assert.equal(await api().call('export.list'), [])
})

test.run()
