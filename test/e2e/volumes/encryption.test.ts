// Encrypts a volume and a disk on one peer, and recovers both from the disks and the recovery file.
// encryption.long.test.ts covers several peers.
import { chmodSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { filesWith, formsOfKey, patternOf } from '../../helpers/cluster/plaintext.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('encryption')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const uriOf = async (name: string) => (await exportAt(api(), name, { limitMs: hangGuardMs })).uri
const outside = (name: string) => join(dirname(demo.peer('p1').dir), name)
const diskPath = (name: string) => join(demo.peer('p1').dir, 'disks', name)
const refusal = async (...args: string[]) => (await demo.shoal('p1', ...args)).stderr
const secret = ['-P 0x61 0 1M', '-P 0x62 2M 4k', '-P 0x63 3146240 512']

before(test, () => demo.up('--peers', '1', '--disk-size', '128MiB', '--no-volume'))
test.after(() => demo.down())

test('a volume is encrypted once the cluster has a key', async () => {
  await createPolicy(api(), 'one', { copies: 1, pg_count: 4 })
  const create = ['volume', 'create', 'secret', '--size', '16MiB', '--policy', 'one', '--encrypt']
  assert.match(await refusal(...create), 'shoal key create --recovery-file')
  await demo.json('p1', 'key', 'create', '--recovery-file', outside('key'))
  await demo.json('p1', ...create)
  await createVolume(api(), 'plain', 2 ** 24, 'one')
  await qemuIo(await uriOf('secret'), ...secret.map(piece => `write ${piece}`))
  await qemuIo(await uriOf('plain'), 'write -P 0x64 0 1M')
  const { dir } = demo.peer('p1')
  assert.equal(filesWith(dir, patternOf(0x64)), [diskPath('disk1')])
  assert.equal(filesWith(dir, ...[0x61, 0x62, 0x63].map(patternOf)), [])
  assert.equal(filesWith(dir, ...formsOfKey(outside('key'))).map(dirname), [join(dir, 'keys')])
})

test('the plaintext of a volume has left the disk when its encryption ends', async () => {
  const hasPlaintext = () => filesWith(diskPath(''), ...[0x65, 0x66, 0x67].map(patternOf)).length
  await createVolume(api(), 'late', 2 ** 23, 'one')
  // The first write is replaced, and the last one goes through the log.
  const writes = ['-P 0x65 0 1M', '-P 0x66 0 1M', '-P 0x67 2M 4k']
  await qemuIo(await uriOf('late'), ...writes.map(piece => `write ${piece}`))
  assert.ok(hasPlaintext())
  const { stdout, stderr } = await demo.shoal('p1', 'volume', 'set', 'late', '--encrypt', '--wait')
  assert.is(stdout, 'late is encrypted\n')
  assert.match(stderr, 'a flash drive')
  assert.not(hasPlaintext())
  await qemuIo(await uriOf('late'), ...writes.slice(1).map(piece => `read ${piece}`))
})

test('an encrypted disk shows neither data nor names', async () => {
  await demo.json('p1', 'disk', 'add', diskPath('disk2'), '--size', '128MiB', '--encrypt')
  await demo.json('p1', 'disk', 'drain', '1')
  await until('the drain', async () => (await api().call('disk.list'))[0]!.groups === 0)
  await waitForStateBackups(demo, ['disk1', 'disk2'])
  const found = filesWith(diskPath(''), patternOf(0x64), 'secret')
  assert.equal(found, [diskPath('disk1')])
})

test('a recovery from the disks needs the right recovery file', async () => {
  await demo.killAtOnce('p1')
  const { dir } = demo.peer('p1')
  for (const entry of readdirSync(dir))
    if (entry !== 'disks') rmSync(join(dir, entry), { recursive: true })
  await demo.act('start', 'p1')
  const disks = ['disk1', 'disk2'].flatMap(name => ['--from-disks', diskPath(name)])
  const recover = ['cluster', 'recover', ...disks, '--confirm', 'demo']
  assert.match(await refusal(...recover), 'needs the recovery file of the key')
  writeFileSync(outside('cut'), readFileSync(outside('key')).subarray(0, -9), { mode: 0o644 })
  assert.match(await refusal(...recover, '--recovery-file', outside('cut')), 'chmod 600')
  chmodSync(outside('cut'), 0o600)
  assert.match(await refusal(...recover, '--recovery-file', outside('cut')), 'corrupt')
  await demo.json('p1', ...recover, '--recovery-file', outside('key'))
  await qemuIo(await uriOf('secret'), ...secret.map(piece => `read ${piece}`), 'read -P 0 3M 512')
  await qemuIo(await uriOf('plain'), 'read -P 0x64 0 1M')
})

test.run()
