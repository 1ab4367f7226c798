// All peers lose their state directories at once, as if their system disks had failed. The cluster
// is then recovered from the data disks alone, without data loss.
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { isHealthy } from '../../helpers/cluster/health.ts'
import { backupHeader, startOf, waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

interface Restored {
  name: string
  incarnation: number
  volumes: number
  disks: { disk: number; peer: string; found_at: string | null }[]
  unreadable: string[]
}

const names = ['p1', 'p2', 'p3']

const test = suite('recover from disks')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
})
test.after(() => demo.down())

const diskOf = (name: string) => join(demo.peer(name).dir, 'disks', 'disk1')
const verify = ['--bs=64k', '--size=24M', '--offset=16M']

let keyFile = ''

test('peers that have lost everything but their disks belong to no cluster', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x31 0 8M', demo.uri)
  await fio({ uri: demo.uri, rw: 'randwrite', more: [...verify, '--do_verify=0'] })
  await demo.waitForFold()
  await waitForStateBackups(demo)
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x32 8M 1M', demo.uri)
  keyFile = readFileSync(join(demo.peer('p1').dir, 'authority.key'), 'utf8')
  await demo.killAtOnce(...names)
  for (const name of names) {
    const { dir } = demo.peer(name)
    for (const entry of readdirSync(dir).filter(one => one !== 'disks'))
      rmSync(join(dir, entry), { recursive: true })
    await demo.act('start', name)
  }
  const lost = await demo.shoal('p2', 'cluster', 'show', '--json')
  assert.match(lost.stdout + lost.stderr, /no_cluster/)
})

test('the state backup on the disks does not contain the authority key', async () => {
  const text = keyFile.trim().split(' ').at(-1)!
  const seed = Buffer.from(text, 'base64url').subarray(0, 32)
  assert.is(seed.length, 32, 'the key file has the expected format')
  const start = await startOf(diskOf('p1'))
  assert.ok(start.includes(backupHeader.magic), 'the disk has a state backup')
  assert.not.ok(start.includes(seed))
  assert.not.ok(start.includes(seed.toString('hex')))
  assert.not.ok(start.includes(text.slice(0, 40)))
})

test('after confirmation, one peer recovers the cluster from its disk', async () => {
  const from = ['cluster', 'recover', '--from-disks', diskOf('p2')]
  const shown = await demo.json<Restored>('p2', ...from, '--dry-run')
  assert.is(shown.name, 'demo')
  assert.is(shown.volumes, 1)
  assert.equal(shown.disks.map(disk => [disk.peer, disk.found_at !== null]).sort(), [
    ['p1', false],
    ['p2', true],
    ['p3', false],
  ])
  const nothing = await demo.shoal('p2', 'cluster', 'recover', '--from-disks', '/dev/null')
  assert.is.not(nothing.code, 0)
  const wrong = await demo.shoal('p2', ...from, '--confirm', 'other')
  assert.is.not(wrong.code, 0)
  assert.is.not((await demo.shoal('p2', 'cluster', 'show')).code, 0, 'nothing was changed')
  const recovered = await demo.json<Restored>('p2', ...from, '--confirm', 'demo')
  assert.is(recovered.incarnation, 2)
  const again = await demo.shoal('p2', ...from, '--dry-run')
  assert.match(again.stderr, /belongs to a cluster/)
  const { reasons } = await demo.status('p2')
  const missing = reasons.filter(reason => reason.code === 'disk_missing')
  assert.is(missing.length, 2)
})

test('the other peers rejoin with their existing disks, and no data is lost', async () => {
  for (const name of ['p1', 'p3']) {
    const { token } = await demo.json<{ token: string }>('p2', 'cluster', 'token')
    await demo.json(name, 'cluster', 'join', token)
    const plain = await demo.shoal(name, 'disk', 'add', diskOf(name))
    assert.is.not(plain.code, 0, 'existing data is not overwritten')
    await demo.json(name, 'disk', 'add', diskOf(name), '--existing')
  }
  const twice = await demo.shoal('p3', 'disk', 'add', diskOf('p3'), '--existing')
  assert.is.not(twice.code, 0)
  const status = await demo.waitFor('health ok', isHealthy, hangGuardMs, 'p2')
  assert.equal(status.peers.map(peer => peer.name).sort(), names, 'the old peer records are gone')
  const { uri } = await demo.json<{ uri: string }>('p3', 'export', 'create', 'demo', '--nbd')
  const read = await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x31 0 8M', uri)
  assert.not.match(read, /verification failed/)
  const late = await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x32 8M 1M', uri)
  assert.not.match(late, /verification failed/)
  await fio({ uri, rw: 'randread', more: verify })
  await fio({ uri, rw: 'randwrite', more: [...verify, '--randseed=8'] })
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  for (const code of ['cluster_recovered', 'disks_returned'])
    assert.ok(
      events.some(event => event.code === code),
      code,
    )
})

test.run()
