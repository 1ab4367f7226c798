// Tests in a real cluster that a stream applies only to its own base, that damage to it is detected,
// and that digests tell equal content from different content.
import { createHash } from 'node:crypto'
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('streams')
const demo = new DemoCluster()
const MiB = 2 ** 20
const api = () => apiOf(demo.peer('p1').server)
const show = (name: string) => api().call('snapshot.show', { params: { name } })
const digestOf = async (name: string, raw = false) =>
  (await api().call('snapshot.digest', { params: { name }, query: { raw } })).digest

/** Runs `shoal snapshot ARGS` in a shell, and returns its output followed by its exit code. */
function snapshot(args: string): Promise<string> {
  const script = `cd "$1"; export SHOAL_SERVER=$2; { "$0" snapshot ${args}; } 2>&1; echo "exit $?"`
  return tool('sh', '-c', script, shoalPath, demo.dir, demo.peer('p1').server)
}

/** Runs a command of qemu-io on a volume, and then takes the snapshot. */
async function writeAndSnapshot(name: string, command: string): Promise<void> {
  const volume = name.split('@')[0]!
  const { id, uri } = await api().call('export.create', { body: { volume, kind: 'nbd' } })
  await tool('qemu-io', '-f', 'raw', '-c', command, uri)
  await api().call('export.delete', { params: { id }, query: { force: true } })
  const body = { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false }
  await api().call('snapshot.create', { body })
}

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '256MiB')
  const body = { name: 'a', size: 4 * MiB, policy: null, block_size: 4096 } as const
  await api().call('volume.create', { body })
  await createVolume(api(), 'b', 4 * MiB)
  await writeAndSnapshot('a@mon', 'write -P 1 0 1M')
  await writeAndSnapshot('a@tue', 'write -P 2 2M 1M')
  await writeAndSnapshot('b@mon', 'write -P 3 0 1M')
  assert.match(await snapshot('send a@mon >full'), 'exit 0')
  assert.match(await snapshot('send a@tue --from mon >next'), 'exit 0')
})
test.after(() => demo.down())

test('an increment is refused by another volume whose snapshot has the same name', async () => {
  assert.match(await snapshot('receive b <next'), /b@mon is not the base.*exit [1-9]/s)
  assert.equal((await api().call('volume.show', { params: { name: 'b' } })).snapshots, ['mon'])
})

test('a copy keeps the identity and the block size, and is found under another name', async () => {
  assert.match(await snapshot('receive copy@first <full'), 'exit 0')
  assert.is((await show('copy@first')).identity, (await show('a@mon')).identity)
  assert.is((await api().call('volume.show', { params: { name: 'copy' } })).block_size, 4096)
  const bytes = readFileSync(join(demo.dir, 'next'))
  bytes[MiB - 1000]! ^= 1
  writeFileSync(join(demo.dir, 'damaged'), bytes)
  assert.match(await snapshot('receive copy <damaged'), /fails its checksum.*exit 2/s)
  assert.match(await snapshot('receive copy <next'), /copy@tue since first.*exit 0/s)
  assert.is(await digestOf('copy@tue'), await digestOf('a@tue'))
  assert.match(await snapshot('receive copy@again <next'), 'copy@tue already exists')
})

test('a snapshot that was taken again under its old name is not the base', async () => {
  await api().call('snapshot.delete', {
    body: { snapshots: ['a@tue'], force: false, dry_run: false },
  })
  await writeAndSnapshot('a@tue', 'write -P 4 0 4k')
  await writeAndSnapshot('a@wed', 'write 3M 1M -P 0')
  assert.match(await snapshot('send a@wed --from tue >wed'), 'exit 0')
  assert.match(await snapshot('receive copy <wed'), /copy@tue is not the base.*exit [1-9]/s)
  assert.is.not(await digestOf('copy@tue'), await digestOf('a@tue'))
})

test('digests follow their definition, and ignore whether zeros are allocated', async () => {
  const image = Buffer.alloc(4 * MiB)
    .fill(1, 0, MiB)
    .fill(2, 2 * MiB, 3 * MiB)
    .fill(4, 0, 4096)
  const sparse = createHash('sha256')
  for (let offset = 0; offset < image.length; offset += 4096) {
    if (image[offset] === 0) continue
    sparse.update(BigUint64Array.of(BigInt(offset))).update(image.subarray(offset, offset + 4096))
  }
  const expected = [sparse.digest('hex'), createHash('sha256').update(image).digest('hex')]
  for (const name of ['a@tue', 'a@wed'])
    assert.equal([await digestOf(name), await digestOf(name, true)], expected)
  assert.is(await snapshot('diff a@wed --digest --raw'), `${expected[1]}  a@wed\nexit 0\n`)
})

test("Ceph's format is sent on request, and its progress in a pipe has no total", async () => {
  const output = await snapshot(
    'send a@mon --format rbd --json 2>/dev/null | tee plain | "$0" snapshot receive imported',
  )
  assert.match(output, /1MiB\/1MiB.*exit 0/s)
  assert.not.match(output, '/4MiB')
  assert.is(readFileSync(join(demo.dir, 'plain')).subarray(0, 12).toString(), 'rbd diff v1\n')
  assert.is(await digestOf('imported@mon'), await digestOf('a@mon'))
  assert.is.not((await show('imported@mon')).identity, (await show('a@mon')).identity)
})

test('a raw image leaves and returns through pipes, and only with its exact size', async () => {
  const image = Buffer.alloc(4 * MiB).fill(1, 0, MiB)
  assert.match(await snapshot('send a@mon --format raw >image'), 'exit 0')
  assert.ok(readFileSync(join(demo.dir, 'image')).equals(image))
  assert.ok(statSync(join(demo.dir, 'image')).blocks * 512 < 2 * MiB)
  const pipe = (filter: string, flags: string) =>
    snapshot(
      `send a@mon --format raw 2>/dev/null | ${filter} | "$0" volume import piped - ${flags}`,
    )
  assert.match(
    await pipe('head -c 3000000', '--size 4MiB'),
    /ends after 3000000 of 4194304 bytes.*exit 2/s,
  )
  assert.match(await pipe('cat', '--size 2MiB'), /larger than 2097152 bytes.*exit 2/s)
  for (const flags of ['--size 4MiB', '--size 4MiB --format raw'])
    assert.match(await pipe('gzip', flags), /is a gzip file.*exit 2/s)
  assert.match(await pipe('cat', '--size 4MiB --snapshot base'), 'exit 0')
  assert.is(await digestOf('piped@base'), await digestOf('a@mon'))
  const { ranges } = await api().call('snapshot.diff', {
    params: { name: 'piped' },
    query: { to: 'base' },
  })
  assert.equal(ranges, [{ offset: 0, length: MiB, zero: false }])
})

test.run()
