// Tests the recorded series, the capacity forecast, the log of finished tasks and drive identities.
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Loops } from '../../../src/common/loop.ts'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { parseDriveIdentity } from '../../../src/disk/drive-identity.ts'
import { statsView } from '../../../src/services/cluster/stats/stats-view.ts'
import { TrendRecorder } from '../../../src/services/monitoring/trends/recorder.ts'
import {
  addSample,
  forecast,
  ioColumns,
  type Series,
  type Space,
} from '../../../src/services/monitoring/trends/series.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { until } from '../../helpers/until.ts'

const test = suite('trends')
const [hourMs, dayMs] = [3_600_000, 86_400_000]
const empty = (): Series => ({ hour: [], day: [], month: [] })

/** Adds a sample in which the volume with ID `i` has the write IOPS `iops[i]`. */
function add(series: Series, timeMs: number, iops: number[], space: Space | null = null): void {
  const idle = statsView([])
  const io = (rate: number) => ({
    ...idle.total,
    write: { ...idle.total.write, iops: rate, p99_us: rate },
  })
  const volumes = iops.map((rate, id) => ({ name: `v${id}`, peer: 'p1', delay: null, ...io(rate) }))
  const stats = { ...idle, total: io(iops.reduce((sum, one) => sum + one, 0)), volumes }
  const volumeIds = new Map(volumes.map((one, id) => [one.name, id]))
  addSample(series, { timeMs, stats, volumeIds, space })
}

test('a step has the mean rate and the highest latency, and downtime is a gap', () => {
  const series = empty()
  add(series, 0, [100])
  add(series, 10_000, [300])
  add(series, 60_000, [200])
  assert.equal(ioColumns(series, 'hour', null).write_iops, [100, 300, null, 200])
  const { write_iops, write_p99_us } = ioColumns(series, 'day', 0)
  assert.equal([write_iops, write_p99_us], [[200], [300]])
  assert.equal(ioColumns(series, 'day', 7).write_iops, [0])
})

test('the series stay bounded, and an omitted volume is unknown rather than idle', () => {
  const series = empty()
  const iops = Array.from({ length: 30 }, (_, id) => id + 1)
  for (let timeMs = 0; timeMs < 40 * dayMs; timeMs += hourMs) add(series, timeMs, iops)
  assert.equal([series.hour.length, series.day.length, series.month.length], [1, 24, 360])
  assert.is(Object.keys(series.month[0]!.volumes).length, 20)
  const firstOf = (volume: number) => ioColumns(series, 'month', volume).write_iops[0]
  assert.equal([firstOf(29), firstOf(0)], [30, null])
})

test('the forecast follows the decline of the available space, and ignores a new disk', () => {
  const series = empty()
  const stepMs = 300_000
  let timeMs = 0
  const fill = (untilMs: number, raw: number, atStart: number) => {
    for (; timeMs < untilMs; timeMs += stepMs) {
      const available = atStart - (timeMs + stepMs) / 1_000
      add(series, timeMs, [], { raw, policies: { 1: { used: 0, available } } })
    }
  }
  fill(hourMs / 2, 1, 1e6)
  assert.equal(forecast(series, 1), { bytes_per_day: null, full_ms: null })
  fill(2 * dayMs, 1, 1e6)
  assert.equal(forecast(series, 1), { bytes_per_day: 86_400, full_ms: 1e9 })
  fill(3 * dayMs, 2, 2e6)
  assert.equal(forecast(series, 1), { bytes_per_day: 86_400, full_ms: 2e9 })
})

test('the warning about a failed save ends soon after the disk works again', async () => {
  const [clock, state] = [new SteppedClock(), threePeers()]
  const loops = new Loops(clock, pino({ level: 'silent' }))
  const dir = mkdtempSync(join(tmpdir(), 'shoal-trends-'))
  const recorder = new TrendRecorder({
    cluster: { state: async () => state, nowMs: async () => 0 } as unknown as ClusterPort,
    clock,
    path: join(dir, 'missing/trends.json'),
    selfId: () => 1,
    measure: async () => statsView([]),
    capacity: () => Promise.reject(new Error('unknown')),
  })
  await recorder.space('hour')
  const stop = recorder.start(loops)
  try {
    await clock.pass(300_000)
    await until('the failure', () => loops.failures().length === 1)
    mkdirSync(join(dir, 'missing'))
    await clock.pass(15_000)
    await until('the end of the failure', () => loops.failures().length === 0)
  } finally {
    await stop()
    rmSync(dir, { recursive: true })
  }
})

test('a logical volume is identified by the drives under it', () => {
  const device = (type: string, model: string | null, serial: string | null) => ({
    type,
    model,
    serial,
  })
  const parse = (...blockdevices: object[]) => parseDriveIdentity(JSON.stringify({ blockdevices }))
  const drives = [device('disk', 'ACME 4TB ', 'S1'), device('disk', 'ACME 4TB', 'S2')]
  assert.equal(parse(device('lvm', null, null), ...drives), { model: 'ACME 4TB', serial: 'S1, S2' })
  assert.is(parse(device('disk', null, null)), null)
})

test.run()
