// Converts the file `trends.json`, in which releases up to 3.0 kept their series, into periods. The
// function is pure; `TrendDatabase` calls it once, and then deletes the file.
import {
  type Figures,
  figuresOf,
  type Period,
  projectSubject,
  type Space,
  type Subject,
} from './period.ts'

/**
 * The sums of the rates of the samples: IOPS and bytes. Then the highest p99. Each for reads and
 * writes.
 */
type Totals = [number, number, number, number, number, number]

interface Bucket {
  start_ms: number
  samples: number
  total: Totals
  volumes: Record<string, Totals>
  /** Release 2.0 lacks it. */
  projects?: Record<string, Totals>
  is_truncated: boolean
  space: Omit<Space, 'at_ms'> | null
}

const sampleSeconds = 10
const stepsMs = { hour: 10_000, day: 300_000, month: 7_200_000 }

/** Returns the periods in the file's `text`, or none if it is damaged or belongs to another cluster. */
export function carriedPeriods(text: string, clusterId: string): Period[] {
  try {
    const { version, cluster_id, series } = JSON.parse(text)
    if (version !== 1 || cluster_id !== clusterId) return []
    return (['hour', 'day', 'month'] as const).flatMap(range =>
      series[range].map((bucket: Bucket) => periodOf(range, bucket)),
    )
  } catch {
    return []
  }
}

function periodOf(range: keyof typeof stepsMs, bucket: Bucket): Period {
  const { start_ms, samples, total, volumes, projects = {}, is_truncated, space } = bucket
  const seconds = samples * sampleSeconds
  return {
    tier: `old_${range}`,
    time_ms: start_ms,
    seconds,
    coverage: seconds,
    figures: [
      converted({ kind: 'cluster', id: 0 }, total),
      ...Object.entries(volumes).map(([id, one]) =>
        converted({ kind: 'volume', id: Number(id) }, one),
      ),
      ...Object.entries(projects).map(([key, one]) => converted(projectSubject(key), one)),
    ],
    // A bucket has the reading from the end of its step.
    space: space && { ...space, at_ms: start_ms + stepsMs[range] },
    is_truncated,
  }
}

function converted(subject: Subject, totals: Totals): Figures {
  const amount = (index: 0 | 1 | 2 | 3) => Math.round(totals[index] * sampleSeconds)
  return figuresOf(subject, {
    read_ops: amount(0),
    write_ops: amount(1),
    read_bytes: amount(2),
    write_bytes: amount(3),
    read_peak_us: totals[4],
    write_peak_us: totals[5],
  })
}
