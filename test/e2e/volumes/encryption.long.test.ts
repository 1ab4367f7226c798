// Encrypted volumes on three peers: erasure coding, sharing, clones, streams, a rebuild, a rotation, the
// loss of keys, and a recovery from the disks.
import { mkdirSync, readdirSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { filesWith, formsOfKey, patternOf } from '../../helpers/cluster/plaintext.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('encryption on three peers')
const demo = new DemoCluster()
const peers = ['p1', 'p2', 'p3']
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const run = (...args: string[]) => demo.json('p1', ...args)
const outside = (name: string) => join(dirname(demo.peer('p1').dir), name)
const diskOf = (peer: string) => join(demo.peer(peer).dir, 'disks', 'disk1')
const uriOf = async (name: string, peer = 'p1') =>
  (await exportAt(api(peer), name, { limitMs: hangGuardMs })).uri

/** Whole rows, a block in an otherwise empty row, and part of a block. */
const pieces = ['-P 0x61 0 2M', '-P 0x62 4M 4k', '-P 0x63 6291968 512']
const holes = ['-P 0 4100k 60k', '-P 0 6M 512']
const write = async (name: string) =>
  qemuIo(await uriOf(name), ...pieces.map(one => `write ${one}`))
const volumes: string[] = []

async function verify(names = volumes, peer = 'p1'): Promise<void> {
  const reads = [...pieces, ...holes].map(one => `read ${one}`)
  for (const name of names) await qemuIo(await uriOf(name, peer), ...reads)
}

function assertNoPlaintext(): void {
  for (const { dir } of demo.peers)
    assert.equal(filesWith(dir, ...[0x61, 0x62, 0x63].map(patternOf)), [])
}

async function restart(change: (dir: string) => void): Promise<void> {
  await demo.killAtOnce(...peers)
  for (const { dir } of demo.peers) change(dir)
  for (const peer of peers) await demo.act('start', peer)
}

before(test, async () => {
  await demo.up('--disk-size', '256MiB', '--no-volume')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await run('key', 'create', '--recovery-file', outside('key1'))
  await run('policy', 'create', 'coded', '--ec', '2+1')
})
test.after(() => demo.down())

test('replicated, erasure-coded and shared volumes return what was written', async () => {
  const options = { copies: [], coded: ['--policy', 'coded'], shared: ['--shared'] }
  for (const [name, flags] of Object.entries(options)) {
    await run('volume', 'create', name, '--size', '8MiB', '--encrypt', ...flags)
    await write(name)
    volumes.push(name)
  }
  await verify()
  await verify(['shared'], 'p2')
})

test('clones share the key or have their own, and streams need --decrypt', async () => {
  await run('snapshot', 'create', 'copies@s')
  await run('volume', 'clone', 'copies@s', 'same')
  await run('volume', 'clone', 'copies@s', 'own', '--encrypt')
  await verify(['same', 'own'])
  await run('volume', 'flatten', 'own', '--wait')
  assert.match((await demo.shoal('p1', 'snapshot', 'send', 'copies@s')).stderr, 'add --decrypt')
  const shoal = (words: string) =>
    `${shoalPath} snapshot ${words} --server ${demo.peer('p1').server}`
  await tool('sh', '-c', `${shoal('send copies@s --decrypt')} | ${shoal('receive copy --encrypt')}`)
  volumes.push('same', 'own', 'copy')
  await verify()
})

test('a backup is restored encrypted, and its target keeps its key', async () => {
  for (const name of ['keyed', 'bare']) mkdirSync(outside(name))
  writeFileSync(outside('age'), goldenKey, { mode: 0o600 })
  const add = (dir: string) => ['backup', 'target', 'add', 'far', `file://${outside(dir)}`]
  await run(...add('keyed'), '--key-file', outside('age'))
  await run('backup', 'create', 'copies', '--to', 'far', '--wait')
  await run('backup', 'restore', 'far/copies', 'restored', '--wait')
  volumes.push('restored')
  await verify(['restored'])
  assertNoPlaintext()

  await run('schedule', 'add', '--volume', 'copies', '--to', 'far', '--every', '1d', '--keep', '7d')
  const replaced = await demo.shoal('p1', ...add('bare'), '--replace')
  assert.match(replaced.stderr, 'copies is encrypted, but its next backups in far would not be')
  await run('schedule', 'remove', 'far/copies')
})

test('a clone reports that its inherited data is not encrypted', async () => {
  await run('volume', 'create', 'image', '--size', '8MiB')
  const cloned = await demo.shoal('p1', 'volume', 'clone', 'image', 'vm', '--encrypt')
  assert.match(cloned.stderr, 'only new data is encrypted')
  const { parent } = await api().call('volume.show', { params: { name: 'same' } })
  assert.is(parent!.unencrypted, false)
})

test('the purge of its source overwrites what an encrypted clone has inherited', async () => {
  const secret = patternOf(0x5b)
  await run('volume', 'create', 'payroll', '--size', '8MiB')
  const body = { volume: 'payroll', kind: 'nbd' } as const
  await qemuIo((await api().call('export.create', { body })).uri, 'write -P 0x5b 0 1M')
  await run('export', 'delete', 'payroll')
  await run('volume', 'clone', 'payroll', 'safe', '--encrypt')
  await run('volume', 'flatten', 'safe', '--wait')
  assert.ok(filesWith(demo.dir, secret).length > 0)
  await run('volume', 'delete', 'payroll', '--purge', '--confirm', 'payroll')
  const isWiping = async () =>
    (await api().call('task.list')).some(one => one.id.startsWith('convert-payroll~'))
  await until('the wipe', isWiping)
  await until('its end', async () => !(await isWiping()))
  assert.equal(filesWith(demo.dir, secret), [])
})

test('neither an encrypted nor a thick volume can be compressed', async () => {
  const thick = { params: { name: 'image' }, body: { thick: true } }
  await api().call('volume.set', thick)
  for (const [name, kind] of Object.entries({ copies: 'an encrypted', image: 'a thick' })) {
    const params = { name }
    const replies = [
      api().call('volume.set', { params, body: { compress: true } }),
      api().call('volume.compress', { params }),
    ]
    const messages = await Promise.all(replies.map(one => one.then(String, error => error.message)))
    assert.equal(messages, Array(2).fill(`${kind} volume cannot be compressed`))
  }
})

test('a volume gets a new key while it is in use', async () => {
  await Promise.all([run('volume', 'set', 'coded', '--rekey', '--wait'), write('coded')])
  await verify(['coded'])
})

test('no disk has plaintext after a rebuild and a crash of all peers', async () => {
  await demo.act('kill', 'p3')
  const { size } = statSync(diskOf('p3'))
  truncateSync(diskOf('p3'), 0)
  truncateSync(diskOf('p3'), size)
  await demo.act('start', 'p3')
  const rebuilt = async () => (await api('p3').call('disk.list')).find(one => one.peer === 'p3')!
  await until('the rebuild', async () => (await rebuilt()).used! > 8 * 2 ** 20)
  await demo.waitHealthy()
  await restart(() => undefined)
  await verify()
  assertNoPlaintext()
})

test('a peer that has missed a rotation gets the new key', async () => {
  await demo.act('stop', 'p2')
  await run('key', 'rotate', '--recovery-file', outside('key2'), '--wait')
  await demo.act('start', 'p2')
  await verify(['shared'], 'p2')
  await until('the report', async () => (await api().call('key.list'))[0]!.missing_on.length === 0)
  assert.equal(
    (await api().call('key.list')).map(key => key.state),
    ['current', 'retired'],
  )
  for (const { dir } of demo.peers)
    assert.equal(filesWith(dir, ...formsOfKey(outside('key2'))).map(dirname), [join(dir, 'keys')])
  assert.not.match(JSON.stringify(await run('history')), formsOfKey(outside('key2'))[0] as string)
})

test('reads wait while no peer has the key, until it is imported', async () => {
  await restart(dir => rmSync(join(dir, 'keys'), { recursive: true }))
  const reading = verify()
  await demo.waitFor('key_missing', ({ reasons }) =>
    reasons.some(one => one.code === 'key_missing'),
  )
  assert.match((await demo.shoal('p3', 'key', 'import', outside('key1'))).stderr, 'does not use')
  await demo.json('p3', 'key', 'import', outside('key2'))
  await reading
})

test('a plain volume is encrypted in place', async () => {
  // A peer that was late after the crash of all must catch up, or the conversion is refused.
  await demo.waitHealthy()
  await run('volume', 'create', 'late', '--size', '8MiB')
  await qemuIo(await uriOf('late'), 'write -P 0x70 0 2M')
  await run('volume', 'set', 'late', '--encrypt', '--wait')
  for (const { dir } of demo.peers) assert.equal(filesWith(dir, patternOf(0x70)), [])
  await qemuIo(await uriOf('late'), 'read -P 0x70 0 2M')
  await write('late')
  volumes.push('late')
  assertNoPlaintext()
})

test('the old blocks wait for a disk that is down, also after a cancellation', async () => {
  const hasPlaintext = () => demo.peers.some(({ dir }) => filesWith(dir, patternOf(0x71)).length)
  await run('policy', 'create', 'pair', '--replicas', '2', '--min-in-sync', '1')
  await run('volume', 'create', 'slow', '--size', '8MiB', '--policy', 'pair')
  await qemuIo(await uriOf('slow'), 'write -P 0x71 0 2M')
  await demo.waitHealthy()
  await run('volume', 'set', 'slow', '--encrypt')
  // The command `demo kill` can start so slowly that p3 has begun to overwrite its blocks.
  await demo.killAtOnce('p3')
  await until('the blocked task', async () => {
    const task = await api().call('task.show', { params: { id: 'convert-slow' } })
    return /overwriting.*is down/.test(task.message!)
  })
  await run('task', 'cancel', 'convert-slow')
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  assert.ok(hasPlaintext())
  await run('volume', 'set', 'slow', '--encrypt', '--wait')
  assert.not(hasPlaintext())
  await qemuIo(await uriOf('slow'), 'read -P 0x71 0 2M')
})

test('the disks and the newest recovery file return the data', async () => {
  await demo.waitHealthy()
  await waitForStateBackups(demo)
  await restart(dir => {
    for (const entry of readdirSync(dir))
      if (entry !== 'disks') rmSync(join(dir, entry), { recursive: true })
  })
  const disks = peers.flatMap(peer => ['--from-disks', diskOf(peer)])
  const recover = ['cluster', 'recover', ...disks, '--confirm', 'demo', '--recovery-file']
  assert.match(
    (await demo.shoal('p1', ...recover, outside('key1'))).stderr,
    'needs the recovery file',
  )
  await run(...recover, outside('key2'))
  await verify()
})

test.run()
