// Sends and receives snapshots in a real cluster. Each result is compared byte for byte with a model
// in memory, and Ceph's rbd and libnbd's nbdinfo serve as independent implementations.
import { spawn } from 'node:child_process'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { unpackedCommand } from '../../helpers/debian.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

type Range = Reply<'snapshot.diff'>['ranges'][number]
/** An offset, a length, and the byte to fill them with. Zeros are written as a discard. */
type Write = [offset: number, length: number, byte: number]

const test = suite('backup')
const demo = new DemoCluster()
const [KiB, MiB] = [2 ** 10, 2 ** 20]
/** The expected content of each snapshot of the volume src. */
const models = new Map<string, Buffer>()
const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const hash = (bytes: Buffer) => createHash('sha256').update(bytes).digest('hex')
const file = (name: string) => join(demo.dir, name)

function start(command: string, args: string[], peer: string) {
  const env = { ...process.env, SHOAL_SERVER: demo.peer(peer).server, SHOAL: shoalPath }
  const child = spawn(command, args, { cwd: demo.dir, env, timeout: hangGuardMs })
  let output = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', text => (output += text))
  child.stdin.on('error', () => undefined)
  return { child, ended: once(child, 'close').then(([code]) => ({ code, output })) }
}

/** Runs a shell script in the demo's directory, and expects its exit code. */
async function sh(script: string, code = 0, peer = 'p1'): Promise<string> {
  const text = `shoal() { "$SHOAL" "$@"; }; ${script}`
  const ran = await start('bash', ['-eo', 'pipefail', '-c', text], peer).ended
  assert.is(ran.code, code, `${script}\n${ran.output}`)
  return ran.output
}

async function withExport<T>(volume: string, use: (uri: string) => Promise<T>): Promise<T> {
  const { id, uri } = await api().call('export.create', { body: { volume, kind: 'nbd' } })
  const remove = () => api().call('export.delete', { params: { id }, query: { force: true } })
  return use(uri).finally(remove)
}

function modelOf(base: Buffer, size: number, writes: Write[]): Buffer {
  const model = Buffer.concat([base], size)
  for (const [offset, length, byte] of writes) model.fill(byte, offset, offset + length)
  return model
}

function write(volume: string, writes: Write[]) {
  const commands = writes.flatMap(([offset, length, byte]) => [
    '-c',
    `write ${byte === 0 ? '-z -u' : `-P ${byte}`} ${offset} ${length}`,
  ])
  return withExport(volume, uri => tool('qemu-io', '-f', 'raw', '-d', 'unmap', ...commands, uri))
}

async function assertContent(volume: string, expected: Buffer): Promise<void> {
  rmSync(file('copy'), { force: true })
  await withExport(volume, uri => tool('nbdcopy', uri, file('copy')))
  assert.is(hash(readFileSync(file('copy'))), hash(expected), volume)
}

/** Encodes a stream without the code under test. */
function streamOf(names: { f?: string; t?: string }, size: number, writes: Write[]): Buffer {
  const u64 = (...values: number[]) => Buffer.from(BigUint64Array.from(values, BigInt).buffer)
  const parts: (string | Buffer)[] = ['rbd diff v1\n']
  for (const [tag, name] of Object.entries(names))
    parts.push(tag, u64(name.length).subarray(0, 4), name)
  parts.push('s', u64(size))
  for (const [offset, length, byte] of writes)
    parts.push(byte ? 'w' : 'z', u64(offset, length), Buffer.alloc(byte && length, byte))
  return Buffer.concat(
    [...parts, 'e'].map(one => (typeof one === 'string' ? Buffer.from(one) : one)),
  )
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const probe = async () => (await isTrue().catch(() => false)) || undefined
  assert.ok(await poll(hangGuardMs, 100, probe), what)
}

/** Waits until only the demo's own export is left. */
function untilReleased(): Promise<void> {
  return until('the exports are deleted', async () =>
    (await api().call('export.list')).every(one => one.volume === 'demo'),
  )
}

async function usedBytes(name: string): Promise<number> {
  return (await api().call('volume.show', { params: { name } })).used ?? 0
}

/** Starts a receive of all but the end of a stream, and waits until it has written data. */
async function stalledReceive(volume: string, stream: string) {
  const used = await usedBytes(volume).catch(() => 0)
  const running = start(shoalPath, ['snapshot', 'receive', volume], 'p1')
  running.child.stdin.write(readFileSync(file(stream)).subarray(0, -1))
  await until('data is written', async () => (await usedBytes(volume)) > used)
  return running
}

const changesInB: Write[] = [
  [8 * KiB, 4 * KiB, 4],
  [1 * MiB, 64 * KiB, 0],
  [30 * MiB, 2 * MiB, 5],
]

before(test, async () => {
  await demo.up()
  await sh('shoal volume create src --size 40MiB')
  const steps: [string, number, Write[]][] = [
    // biome-ignore format: one step per line
    ['a', 40 * MiB, [[0, 3 * MiB, 1], [20 * MiB + 512, 512, 2], [40 * MiB - 4 * KiB, 4 * KiB, 3]]],
    ['b', 40 * MiB, changesInB],
    // biome-ignore format: one step per line
    ['c', 48 * MiB, [[0, 12 * KiB, 6], [31 * MiB, 4 * KiB, 0], [44 * MiB, MiB, 7]]],
  ]
  let model: Buffer = Buffer.alloc(0)
  for (const [name, size, writes] of steps) {
    await api().call('volume.resize', { params: { name: 'src' }, body: { size } })
    await write('src', writes)
    await sh(`shoal snapshot create src@${name} src@${name}2`)
    model = modelOf(model, size, writes)
    models.set(name, model)
  }
})
test.after(() => demo.down())

test('concurrent sends work, also of a snapshot that is exported on the same peer', async () => {
  await withExport('src@b', async uri => {
    const sends = ['src@a > a', 'src@b > b', 'src@b --from a > ab', 'src@c --from src@b > bc']
    await Promise.all(sends.map(args => sh(`shoal snapshot send ${args}`)))
    await Promise.all(sends.map(args => sh(`shoal snapshot send --format rbd ${args}.rbd`)))
    assert.match(await tool('nbdinfo', '--size', uri), `${40 * MiB}`)
  })
  const [small, zeros] = changesInB as [Write, Write]
  const pieces: Write[] = [small, zeros, [30 * MiB, MiB, 5], [31 * MiB, MiB, 5]]
  assert.is(
    hash(readFileSync(file('ab.rbd'))),
    hash(streamOf({ f: 'a', t: 'b' }, 40 * MiB, pieces)),
  )
  const summary = JSON.parse(
    await sh('shoal snapshot send src@b2 --from b --format rbd --json > empty'),
  )
  assert.equal([summary.data_bytes, summary.zero_bytes], [0, 0])
  assert.equal(readFileSync(file('empty')), streamOf({ f: 'b', t: 'b2' }, 40 * MiB, []))
  await untilReleased()
})

test('a full and two incremental streams reproduce each snapshot', async () => {
  await sh('for one in a ab bc; do shoal snapshot receive dst < $one; done', 0, 'p2')
  for (const [name, model] of models) await assertContent(`dst@${name}`, model)
  await untilReleased()
})

test('the dirty bitmaps of a snapshot and of its volume agree with the diff', async () => {
  const diff = await demo.json<{ ranges: Range[] }>('p2', 'snapshot', 'diff', 'src@a', 'src@b')
  const expected = changesInB.map(([offset, length, byte]) => ({ offset, length, zero: !byte }))
  assert.equal(diff.ranges, expected)
  const dirty = async (uri: string, name: string) => {
    const map = await tool('nbdinfo', '--json', `--map=qemu:dirty-bitmap:${name}`, uri)
    const extents = JSON.parse(map) as (Range & { type: number })[]
    return extents.filter(one => one.type === 1).map(one => [one.offset, one.length])
  }
  const pairs = (ranges: Range[]) => ranges.map(one => [one.offset, one.length])
  await withExport('src@b', async uri => {
    assert.equal(await dirty(uri, 'a'), pairs(diff.ranges))
    const { contexts } = JSON.parse(await tool('nbdinfo', '--json', '--no-content', uri)).exports[0]
    const bitmaps = ['a', 'a2', 'b', 'b2'].map(name => `qemu:dirty-bitmap:${name}`)
    assert.equal(contexts, ['base:allocation', ...bitmaps])
  })
  const page = (offset: number) =>
    api().call('snapshot.diff', {
      params: { name: 'src' },
      query: { from: 'b', to: 'c', offset, limit: 2 },
    })
  const first = await page(0)
  const last = await page(first.next!)
  assert.equal([first.ranges.length, last.ranges.length, last.next], [2, 1, null])
  await withExport('src', async uri => {
    assert.equal(await dirty(uri, 'b'), pairs([...first.ranges, ...last.ranges]))
    assert.equal(await dirty(uri, 'c'), [])
  })
  assert.match(await sh('shoal snapshot diff src@a src@b -Hp'), /^ +1048576 +65536 +zero$/m)
})

test('rbd merges our streams, and we receive the result', async () => {
  const rbd = [...unpackedCommand('ceph-common', 'usr/bin/rbd'), 'merge-diff', '-c', '/dev/null']
  await tool('env', ...rbd, file('ab.rbd'), file('bc.rbd'), file('ac'))
  await tool('env', ...rbd, file('a.rbd'), file('ac'), file('merged'))
  await sh('shoal snapshot receive merged < merged')
  await assertContent('merged@c', models.get('c')!)
})

test('a full stream of a clone includes the data of its parent', async () => {
  const writes: Write[] = [
    [4 * KiB, 8 * KiB, 9],
    [2 * MiB, 8 * KiB, 0],
  ]
  await sh('shoal volume clone src@b clone')
  await write('clone', writes)
  await sh(
    'shoal snapshot create clone@x; shoal snapshot send clone@x | shoal snapshot receive flat@y',
  )
  await assertContent('flat@y', modelOf(models.get('b')!, 40 * MiB, writes))
})

test('records may be unaligned and overlap, and a stream may shrink its volume', async () => {
  // biome-ignore format: a short list
  const writes: Write[] = [[5, 3 * MiB, 1], [4000, 200, 0], [MiB, 8 * KiB, 2], [MiB + 1, 9000, 0], [7, 0, 3]]
  writeFileSync(file('odd'), streamOf({}, 4 * MiB - 100, writes))
  writeFileSync(file('less'), streamOf({ f: 'One', t: 'two' }, 2 * MiB + 1, []))
  assert.match(await sh('shoal snapshot receive odd < odd', 2), 'does not name its end snapshot')
  await sh('shoal snapshot receive odd@one --block-size 4096 < odd')
  const model = modelOf(Buffer.alloc(0), 4 * MiB, writes)
  await assertContent('odd@one', model)
  await sh('shoal snapshot receive odd --from one < less')
  await assertContent('odd@two', model.fill(0, 2 * MiB + 1))
})

test('a wrong request or a wrong base is refused, and nothing changes', async () => {
  const refused = async (script: string, message: string) =>
    assert.match(await sh(`if ${script}; then exit 1; fi`), message)
  await refused('shoal snapshot send src@a --from b --json > none', 'b is the newer snapshot')
  assert.is(readFileSync(file('none')).length, 0)
  await refused('script -qec "$SHOAL snapshot send src@a" /dev/null </dev/null', 'to a terminal')
  await refused('shoal snapshot receive dst < a', 'this is a full stream')
  await refused('shoal snapshot receive dst < ab', 'dst@b already exists')
  await refused('shoal snapshot receive nothing < ab', 'receive the full stream first')
  await refused('shoal snapshot receive flat < ab', 'flat@a does not exist')
  await write('dst', [[0, 4 * KiB, 8]])
  await refused('shoal snapshot receive dst@d --from c < ab.rbd', 'dst has changed since')
  await withExport('dst', () =>
    refused('shoal snapshot receive dst@d --from c < ab.rbd', 'exported'),
  )
  await assertContent('dst', modelOf(models.get('c')!, 48 * MiB, [[0, 4 * KiB, 8]]))
  await untilReleased()
})

test('a bad stream is undone', async () => {
  assert.match(await sh('head -c 2500000 a | shoal snapshot receive bad', 2), 'is truncated')
  await sh('shoal snapshot receive bad < a')
  assert.match(await sh('head -c -1 ab | shoal snapshot receive bad', 2), 'is truncated')
  writeFileSync(file('beyond'), streamOf({ f: 'a', t: 'b' }, 30 * MiB, changesInB))
  assert.match(await sh('shoal snapshot receive bad < beyond', 2), 'extends beyond the size')
  await assertContent('bad', models.get('a')!)
})

test('a receive is undone when the command or the daemon is killed', async () => {
  const used = await usedBytes('bad')
  const untilUndone = async () => {
    await untilReleased()
    await until('the volume is rolled back', async () => (await usedBytes('bad')) === used)
    await assertContent('bad', models.get('a')!)
  }
  for (const signal of ['SIGINT', 'SIGKILL'] as const) {
    const { child, ended } = await stalledReceive('bad', 'ab')
    if (signal === 'SIGINT')
      assert.match(
        await sh('shoal export create bad || shoal snapshot create bad@x || true'),
        /is receiving.*is receiving/s,
      )
    child.kill(signal)
    assert.is.not((await ended).code, 0)
    await untilUndone()
  }
  const [incremental, full] = [await stalledReceive('bad', 'ab'), await stalledReceive('new', 'a')]
  await demo.act('kill', 'p1')
  for (const { ended } of [incremental, full]) assert.ok((await ended).code > 0)
  await demo.act('start', 'p1')
  await demo.waitHealthy()
  await untilUndone()
  await sh('shoal snapshot receive bad < ab; shoal snapshot receive new < a')
  await assertContent('bad@b', models.get('b')!)
})

test('a send that is blocked on its pipe ends with Ctrl-C, and frees its snapshot', async () => {
  const { child } = start(shoalPath, ['snapshot', 'send', 'dst@a'], 'p1')
  await once(child.stdout, 'data')
  child.stdout.pause()
  assert.match(await sh('shoal snapshot delete dst@a --confirm a || true'), 'error:')
  child.kill('SIGINT')
  assert.equal(await once(child, 'exit'), [130, null])
  child.stdout.destroy()
  await untilReleased()
  await sh('shoal snapshot delete dst@a --confirm a')
})

test.run()
