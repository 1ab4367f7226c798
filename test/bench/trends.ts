// Measures the processor time of answers from two weeks of trends with 1,000 busy volumes, against those from
// one day with 100. It writes about 1.5 GiB into the temporary directory. Usage: `bin/with-node test/bench/trends.ts`
import { mkdtempSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { pino } from 'pino'
import { systemClock } from '../../src/common/clock.ts'
import { Loops } from '../../src/common/loop.ts'
import { formatSize } from '../../src/common/units.ts'
import type { ClusterPort } from '../../src/data/cluster-port.ts'
import { TrendDatabase } from '../../src/services/monitoring/trends/database.ts'
import {
  figureNames,
  minuteMs,
  summaryMs,
  summaryOf,
} from '../../src/services/monitoring/trends/period.ts'
import { Trends } from '../../src/services/monitoring/trends/trends.ts'
import { makeVolume, threePeers } from '../helpers/fixtures/cluster-fixture.ts'
import { type Requests, recordMinute, wholeMinute } from '../helpers/fixtures/recorded-minutes.ts'

const dir = mkdtempSync(join(tmpdir(), 'shoal-trends-'))
const endMs = 250_000 * summaryMs
const rounds = 30
const volume = { kind: 'volume', id: 50 } as const
const questions: Record<string, (trends: Trends) => Promise<unknown>> = {
  'the verdict about one volume': trends => trends.minute(endMs - summaryMs, volume, null),
  'the minute of the cluster': trends =>
    trends.minute(endMs - summaryMs, { kind: 'cluster', id: 0 }, null),
  'the chart of a day': trends => trends.io('day', volume),
  'the chart of a month': trends => trends.io('month', volume),
}

/** Records one minute with the product's code, and repeats it with SQL. */
function record(volumes: number, days: number) {
  const state = threePeers()
  const scene: Record<string, Requests> = {}
  for (let id = 1; id <= volumes; id++) {
    state.volumes.push(makeVolume(id, `volume-${id}`))
    scene[`volume-${id}`] = { iops: 300 + id, us: 900 + id, bytes: 16_384, longestUs: 40_000 }
  }
  const minute = recordMinute(
    state,
    (endMs - days * 86_400_000) / minuteMs,
    wholeMinute({ volumes: scene }),
  )
  // Real volumes also read.
  for (const one of minute.figures) {
    const { write_ops, write_bytes, write_mean_us, write_peak_us } = one
    Object.assign(one, {
      read_ops: write_ops,
      read_bytes: write_bytes,
      read_mean_us: write_mean_us,
      read_peak_us: write_peak_us,
    })
  }
  const files = { path: join(dir, `${volumes}.db`), oldPath: join(dir, 'absent') }
  const database = new TrendDatabase(files, state.cluster_id)
  database.put([minute, summaryOf(minute.time_ms, Array(120).fill(minute))])
  database.close()
  repeatPeriods(files.path, minute.time_ms)
  console.log(`${volumes} volumes, ${days} days: ${formatSize(statSync(files.path).size)}`)
  return { state, files }
}

function repeatPeriods(path: string, firstMs: number): void {
  const db = new DatabaseSync(path)
  db.exec('PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF')
  const copy = (table: string, columns: string) =>
    db.prepare(
      `INSERT INTO ${table} SELECT tier, ?2, ${columns} FROM ${table} WHERE tier = ?1 AND time_ms = ${firstMs}`,
    )
  const copies = [
    copy('periods', 'seconds, coverage, is_truncated, space'),
    copy('figures', `kind, id, ${figureNames}`),
  ]
  const details = db.prepare(
    `INSERT INTO details SELECT ?, json FROM details WHERE time_ms = ${firstMs}`,
  )
  for (let timeMs = firstMs + minuteMs; timeMs < endMs; timeMs += minuteMs) {
    details.run(timeMs)
    for (const tier of timeMs % summaryMs === 0 ? [0, 1] : [0])
      for (const one of copies) one.run(tier, timeMs)
  }
  db.close()
}

/** Returns the processor time of each question in ms, in both threads. */
async function measure({ state, files }: ReturnType<typeof record>): Promise<number[]> {
  const unused = () => Promise.reject(new Error('the benchmark records nothing'))
  const trends = new Trends({
    cluster: { state: async () => state, nowMs: async () => endMs - 1 } as unknown as ClusterPort,
    clock: systemClock,
    files,
    selfId: () => null,
    ...{ survey: unused, capacity: unused, tasks: unused, askRecorder: unused },
    requestedTasks: async () => [],
  })
  const stop = trends.start(new Loops(systemClock, pino({ level: 'silent' })))
  const times: number[] = []
  for (const ask of Object.values(questions)) {
    for (let round = 0; round < rounds; round++) await ask(trends)
    const before = process.cpuUsage()
    for (let round = 0; round < rounds; round++) JSON.stringify(await ask(trends))
    const { user, system } = process.cpuUsage(before)
    times.push((user + system) / 1000 / rounds)
  }
  await stop()
  return times
}

try {
  const recordings = [record(100, 1), record(1_000, 14)] as const
  // The first measurement would also pay for compiling the code.
  await measure(recordings[0])
  const [small, large] = [await measure(recordings[0]), await measure(recordings[1])]
  for (const [at, name] of Object.keys(questions).entries()) {
    const ratio = (large[at]! / small[at]!).toFixed(1)
    console.log(
      `${name}: ${small[at]!.toFixed(1)} ms and ${large[at]!.toFixed(1)} ms, ratio ${ratio}`,
    )
  }
} finally {
  rmSync(dir, { recursive: true })
}
