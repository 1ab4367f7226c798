// Runs standard NBD clients (libnbd, QEMU and fio) against a healthy three-peer cluster. It also
// covers `shoal bench`, the I/O metrics and space accounting.
import { spawn } from 'node:child_process'
import { createHash, randomFillSync } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { dataMemoryPeak } from '../../bench/io/costs.ts'
import { before } from '../../helpers/before.ts'
import { openClient } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { SharedCluster } from '../../helpers/cluster/shared-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('nbd io')
const demo = new SharedCluster()
let demoUri = ''
before(test, async () => {
  await demo.acquire()
  await createVolume(demo.api(), 'demo', 2 ** 30)
  demoUri = (await exportAt(demo.api(), 'demo', { limitMs: hangGuardMs })).uri
  // This resets the peak of the memory, which an earlier file may have raised (proc(5)).
  writeFileSync(`/proc/${demo.peer('p1').data_pid}/clear_refs`, '5')
})
test.after(() => demo.release())

test('the export advertises its size and capabilities', async () => {
  const info = JSON.parse(await tool('nbdinfo', '--json', demoUri))
  const [shown] = info.exports
  assert.is(shown['export-size'], 2 ** 30)
  for (const can of ['can_flush', 'can_fua', 'can_trim', 'can_zero', 'can_multi_conn'])
    assert.is(shown[can], true, can)
  assert.is(shown.is_read_only, false)
})

test('data that is copied in is copied out unchanged', async () => {
  const data = Buffer.alloc(32 * 2 ** 20)
  randomFillSync(data)
  const [source, target] = [join(demo.dir, 'in'), join(demo.dir, 'out')]
  writeFileSync(source, data)
  await demo.json('p1', 'volume', 'create', 'copy', '--size', '32MiB')
  const { uri } = await demo.json<{ uri: string }>('p1', 'export', 'create', 'copy', '--nbd')
  await tool('nbdcopy', '-C', '4', source, uri)
  await tool('nbdcopy', '-C', '4', uri, target)
  const sum = (bytes: Buffer) => createHash('sha256').update(bytes).digest('hex')
  assert.is(sum(readFileSync(target)), sum(data))
  assert.match(
    await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', source, uri),
    'identical',
  )
})

test('unaligned writes are merged, and zeroed or discarded ranges read as zeros', async () => {
  const io = (...commands: string[]) =>
    tool('qemu-io', '-f', 'raw', ...commands.flatMap(one => ['-c', one]), demoUri)
  await io('write -P 0x11 0 64k', 'write -P 0x22 4097 513', 'flush')
  const read = await io(
    'read -P 0x11 0 4097',
    'read -P 0x22 4097 513',
    'read -P 0x11 4610 1000',
    'write -z 8192 4096',
    'read -P 0 8192 4096',
    'discard 16384 16384',
    'read -P 0 16384 16384',
  )
  assert.not.match(read, /failed|error/i)
})

test('block status reports exactly the unallocated ranges as holes', async () => {
  const mib = 2 ** 20
  const commands = ['write 512M 8M', 'write 600M 4k', 'discard 514M 4M']
  await tool('qemu-io', '-f', 'raw', ...commands.flatMap(one => ['-c', one]), demoUri)
  const map: { offset: number; length: number; type: number }[] = JSON.parse(
    await tool('nbdinfo', '--map', '--json', demoUri),
  )
  const data = map.filter(({ offset, type }) => type === 0 && offset >= 512 * mib)
  assert.equal(
    data.map(({ offset, length }) => [offset / mib, length]),
    [
      [512, 2 * mib],
      [518, 2 * mib],
      [600, 4096],
    ],
  )
})

test('an unaligned discard frees the whole blocks inside it', async () => {
  await demo.json('p1', 'volume', 'create', 'blocks', '--size', '1MiB', '--block-size', '4096')
  const { uri } = await demo.json<{ uri: string }>('p1', 'export', 'create', 'blocks', '--nbd')
  const commands = [
    'write -P 0x55 0 32k',
    'discard 512 16k',
    'read -P 0x55 0 4k',
    'read -P 0 4k 12k',
    'read -P 0x55 16k 16k',
  ].flatMap(one => ['-c', one])
  assert.not.match(await tool('qemu-io', '-f', 'raw', '-d', 'unmap', ...commands, uri), /failed/i)
})

test('random writes verify at queue depth 32', async () => {
  const more = ['--size=64M', '--bs=4k', '--iodepth=32', '--io_size=8M']
  await fio({ uri: demoUri, rw: 'randwrite', more })
})

test('mixed block sizes verify', async () => {
  const more = ['--size=64M', '--bsrange=512-256k', '--bs_unaligned=1', '--iodepth=8']
  await fio({ uri: demoUri, rw: 'randwrite', more: [...more, '--io_size=24M'] })
})

test('many clients with deep queues do not exceed the memory budget', async () => {
  // The clients request 1 GiB at once from a peer with a budget of 128 MiB.
  const deep = ['--size=64M', '--bs=1M', '--iodepth=64', '--numjobs=16', '--thread']
  await tool('fio', '--name=deep', '--ioengine=nbd', `--uri=${demoUri}`, '--rw=read', ...deep)
  const peak = dataMemoryPeak([demo.peer('p1')])
  console.log(`      peak ${peak >> 20} MiB`)
  assert.ok(peak < 400 * 2 ** 20, `${peak >> 20} MiB, code and stacks included`)
})

test('bench measures reads and writes, but refuses to write while a client is connected', async () => {
  const bench = (...more: string[]) =>
    demo.json<{ requests: number; p50_us: number; max_us: number }>(
      'p1',
      ...['bench', 'copy', '--runtime', '1s', ...more],
    )
  // On a loaded machine, one second may be too short to complete more than the first requests.
  const benchUntil = async (minRequests: number, ...more: string[]) => {
    const result = await poll(hangGuardMs, 100, async () => {
      const run = await bench(...more)
      return run.requests > minRequests ? run : undefined
    })
    assert.ok(result, `no run completed more than ${minRequests} requests`)
    return result!
  }
  for (const rw of ['randread', 'read']) {
    const read = await benchUntil(8, '--rw', rw, '--depth', '8')
    assert.ok(read.p50_us > 0 && read.p50_us <= read.max_us, rw)
  }
  const write = ['--rw', 'write', '--block-size', '1MiB', '--depth', '4', '--confirm', 'copy']
  const { uri } = await demo.json<{ uri: string }>('p1', 'export', 'create', 'copy', '--nbd')
  const client = await openClient(uri)
  const refused = await bench(...write).then(() => 'written', String)
  client.close()
  assert.match(refused, /has NBD clients/)
  assert.ok(await poll(hangGuardMs, 100, () => bench(...write).catch(() => undefined)))
  await benchUntil(4, ...write)
})

test('a write bench stops when a client connects or when it is interrupted', async () => {
  const { uri } = await demo.json<{ uri: string }>('p1', 'export', 'create', 'copy', '--nbd')
  const params = { name: 'copy' }
  const load = { rw: 'randwrite' as const, block_size: 4096, depth: 4 }
  const { server } = demo.peer('p1')
  const api = apiOf(server)
  const bench = (seconds: number) =>
    api.call('volume.bench', { params, body: { ...load, seconds } }).then(() => 'measured', String)
  const isRunning = async () => {
    const series = readExposition(await api.text('/metrics'))
    return series.get('shoal_volume_ops_in_flight{volume="copy"}')! > 0 || undefined
  }
  const running = bench(3600)
  assert.ok(await poll(hangGuardMs, 20, isRunning))
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x33 0 1M', '-c', 'read -P 0x33 0 1M', uri)
  assert.match(await running, /has NBD clients/)
  await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x33 0 1M', uri)
  const args = ['bench', 'copy', '--rw', 'write', '--runtime', '1h', '--confirm', 'copy']
  const env = { ...process.env, SHOAL_SERVER: server }
  const interrupted = spawn(shoalPath, args, { env, stdio: 'ignore' })
  assert.ok(await poll(hangGuardMs, 20, isRunning))
  interrupted.kill('SIGINT')
  assert.ok(await poll(hangGuardMs, 100, async () => (await bench(1)) === 'measured' || undefined))
})

test('metrics count operations per volume and commits per disk', async () => {
  // A store that replies late is left out of the metrics.
  const text = await poll(hangGuardMs, 100, async () => {
    const one = await apiOf(demo.peer('p1').server).text('/metrics')
    return one.includes('shoal_store_commits_total{') ? one : undefined
  })
  const series = readExposition(text ?? '')
  for (const volume of ['demo', 'copy']) {
    const labels = `volume="${volume}",op="write"`
    const writes = series.get(`shoal_volume_op_seconds_count{${labels}}`)
    assert.ok(writes! > 0, volume)
    assert.is(series.get(`shoal_volume_op_seconds_bucket{${labels},le="+Inf"}`), writes)
  }
  const commits = [...series].find(([name]) => name.startsWith('shoal_store_commits_total{disk='))
  assert.ok(commits![1] > 0)
  for (const figure of ['reads_total', 'memory_bytes', 'memory_wanted_bytes'])
    assert.ok(series.get(commits![0].replace('commits_total', figure))! > 0, figure)
})

test('top on another peer shows the I/O of the volume and of every disk', async () => {
  const args = ['bench', 'copy', '--rw', 'randwrite', '--runtime', '1h', '--confirm', 'copy']
  const env = { ...process.env, SHOAL_SERVER: demo.peer('p1').server }
  const load = spawn(shoalPath, args, { env, stdio: 'ignore' })
  const exited = once(load, 'exit')
  try {
    const stats = await poll(hangGuardMs, 0, async () => {
      const query = { window_ms: 200 }
      const one = await apiOf(demo.peer('p3').server).call('stats.show', { query })
      const writing = one.disks.filter(disk => disk.commits_per_second > 0)
      return one.total.write.iops > 0 && writing.length === 3 ? one : undefined
    })
    const { peer, write } = stats!.volumes.find(volume => volume.name === 'copy')!
    assert.is(peer, 'p1')
    assert.ok(write.bytes_per_second > 0 && write.p99_us! > 0)
    const shown = await demo.shoal('p1', 'top', '--count', '1', '--interval', '500ms')
    assert.match(shown.stdout, /^VOLUME +PEER +R_IOPS[\s\S]*^copy +p1 /m)
  } finally {
    load.kill('SIGINT')
    await exited
  }
})

test('discard reduces the used space of a volume', async () => {
  const used = async () => (await demo.json<{ used: number }>('p1', 'volume', 'show', 'copy')).used
  // A store that replies late is left out of the figure.
  const before = await poll(hangGuardMs, 100, async () => {
    const bytes = await used()
    return bytes >= 30 * 2 ** 20 ? bytes : undefined
  })
  assert.ok(before, 'the written data is not counted as used')
  const { uri } = await demo.json<{ uri: string }>('p1', 'export', 'create', 'copy', '--nbd')
  await tool('qemu-io', '-f', 'raw', '-c', 'discard 0 32M', uri)
  assert.ok(await poll(hangGuardMs, 100, async () => (await used()) < before! / 4 || undefined))
})

test.run()
