// Tests the way from two readings per peer to the figures and tables of `shoal top`.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatIoLine, formatTop } from '../../../src/cli/format/stats.ts'
import { formatCount, formatLatency } from '../../../src/common/text/figures.ts'
import type { DiskCounters, VolumeCounters } from '../../../src/data/protocol.ts'
import { activityBetween } from '../../../src/services/cluster/stats/activity.ts'
import { limitingThread } from '../../../src/services/cluster/stats/limiting-thread.ts'
import { statsView } from '../../../src/services/cluster/stats/stats-view.ts'

const test = suite('stats')

/** A volume after `fast` writes of 4 KiB that took 0.8 ms, and `slow` ones of 30 ms that failed. */
function volume(name: string, fast: number, slow = 0, inFlight = 0): VolumeCounters {
  const buckets = [
    { bound_us: 1024, count: fast },
    { bound_us: 32_768, count: slow },
  ].filter(bucket => bucket.count > 0)
  return {
    head: Buffer.from(name).reduce((total, byte) => total + byte),
    name,
    read: { bytes: 0, total_us: 0, buckets: [] },
    write: { bytes: (fast + slow) * 4096, total_us: fast * 800 + slow * 30_000, buckets },
    errors: slow,
    in_flight: inFlight,
    io_thread: 2,
    lanes: 0,
    stages: { ops: 0, throttled_us: 0, queued_us: 0, members_us: 0, awaited_us: {} },
  }
}

function disk(id: number, commits: number): DiskCounters {
  return { id, commits, written_bytes: commits * 12_288, queued: 0, read_us: 0, write_us: 250 }
}

type Reading = (VolumeCounters | DiskCounters)[]

function report(peer: string, before: Reading, after: Reading, seconds = 1) {
  const counters = (reading: Reading) => ({
    volumes: reading.filter(one => 'name' in one),
    others: [],
    disks: reading.filter(one => 'id' in one),
  })
  return { peer, activity: activityBetween(counters(before), counters(after), seconds) }
}

const busy = statsView([
  report('p1', [volume('db', 500, 70), disk(1, 10)], [volume('db', 2460, 70), disk(1, 210)], 2),
  report('p2', [volume('log', 0), disk(2, 0)], [volume('log', 0, 20, 4), disk(2, 300)]),
  { peer: 'p3', activity: null },
])

test('rates cover only the interval, and add up across peers', () => {
  assert.equal(
    busy.volumes.map(({ name, write }) => [name, write.iops, write.mean_us]),
    [
      ['db', 980, 800],
      ['log', 20, 30_000],
    ],
  )
  assert.is(busy.total.write.bytes_per_second, 1000 * 4096)
  assert.equal(busy.total.read, { iops: 0, bytes_per_second: 0, mean_us: null, p99_us: null })
  assert.is(busy.peers[0]!.disk_write_bytes_per_second, 100 * 12_288)
})

test('the percentile of the cluster comes from the merged histograms', () => {
  assert.is(busy.volumes[0]!.write.p99_us, 1019)
  // Of 1,980 writes, 20 were slow, so the 99th percentile is at the start of the slow bucket.
  assert.is(busy.total.write.p99_us, 16_548)
})

test('a reset or a new series causes neither a negative rate nor a spike', () => {
  const before = [volume('db', 9000), volume('old', 10 ** 6)]
  const after = [volume('db', 30), { ...before[1], name: 'renamed' }, disk(1, 10 ** 6)]
  const view = statsView([report('p1', before, after)])
  assert.equal([view.total.write.iops, view.volumes.length, view.disks], [30, 2, []])
})

test('volumes count although they were attached or detached during the interval', () => {
  const [earlier, slow] = [volume('earlier', 1000), volume('slow', 1000)]
  const before = { volumes: [volume('left', 10)], others: [earlier, slow], disks: [] }
  const others = [earlier, volume('left', 13), volume('brief', 5)]
  const after = { volumes: [volume('new', 7), volume('slow', 1001)], others, disks: [] }
  assert.equal(
    activityBetween(before, after, 1).volumes.map(one => `${one.name} ${one.write.ops}`),
    ['new 7', 'slow 1', 'left 3', 'brief 5'],
  )
})

test('the I/O line distinguishes idle from blocked, and names what it lacks', () => {
  assert.is(
    formatIoLine(busy),
    'write 1k IOPS, 3.91MiB/s, p99 16.5ms; 20 errors/s; no figures from p3',
  )
  const unreported = Array.from({ length: 500 }, (_, at) => `p${at + 1}`)
  assert.match(formatIoLine({ ...busy, unreported }), /no figures from p1, .*, p8 and 492 more$/)
  const line = (same: VolumeCounters) => formatIoLine(statsView([report('p1', [same], [same])]))
  assert.is(line(volume('db', 5)), 'idle')
  assert.is(line(volume('db', 5, 0, 32)), 'none completed, 32 in flight')
})

test('the tables are sorted by the selected figure', () => {
  const order = (...args: [Parameters<typeof formatTop>[1], Parameters<typeof formatTop>[2]]) =>
    formatTop(busy, ...args)
      .split('\n')
      .slice(3)
      .map(line => line.trim().split(' ')[0])
  assert.equal(order('volume', 'iops'), ['db', 'log'])
  assert.equal(order('peer', 'latency'), ['p2', 'p1'])
  assert.equal(order('disk', 'throughput'), ['2', '1'])
  assert.equal(order('disk', 'name'), ['1', '2'])
})

test('the largest part of the latency in the interval is named', () => {
  const earlier = { ops: 5, throttled_us: 0, queued_us: 0, members_us: 9e6, awaited_us: { 1: 9e6 } }
  const cause = (stages: Partial<VolumeCounters['stages']>) => {
    const after = { ...earlier, ops: 15, members_us: 9.1e6, ...stages }
    const readings = [earlier, after].map(one => [{ ...volume('db', one.ops), stages: one }])
    const view = statsView([report('p1', readings[0]!, readings[1]!)], disk => `p${disk}`)
    return formatTop(view, 'volume', 'name').split('  ').at(-1)!.trim()
  }
  assert.is(cause({ throttled_us: 6e6 }), 'limit')
  assert.is(cause({ queued_us: 2e5 }), 'queue')
  assert.is(cause({ awaited_us: { 1: 9.01e6, 2: 9e4 } }), 'disk 2 on p2')
  assert.is(cause({ awaited_us: { 1: 9.05e6, 2: 5e4 } }), 'disks')
  assert.is(cause(earlier), '-')
})

test('only a thread that works for a volume is named as its limit', () => {
  const limit = (thread: string, lanes = 0) => {
    const reading = [{ ...volume('db', 5), lanes }]
    const { peer, activity } = report('p1', reading, reading)
    const saturated_threads = [{ thread, running: 0.9, waiting: 0 }]
    return limitingThread('db', [3], [{ peer, activity: { ...activity, saturated_threads } }])
      ?.thread
  }
  for (const own of ['io-2', 'link-2-0', 'store-d3', 'link-d3-1']) assert.is(limit(own), own)
  for (const other of ['io-1', 'io-21', 'store-d31', 'meta']) assert.is(limit(other), undefined)
  assert.is(limit('io-1', 2), 'io-1')
})

test('figures have three significant digits, also next to a change of unit', () => {
  assert.equal([0, 7.5, 999.6, 41_230, 999_999].map(formatCount), ['0', '7.5', '1k', '41.2k', '1M'])
  assert.equal([null, 850, 1254, 999_900].map(formatLatency), ['-', '850µs', '1.25ms', '1s'])
})

test.run()
