// The charts of I/O and capacity. Their range is the parameter `range` of the URL.
import { useEffect, useRef } from 'preact/hooks'
import type { Reply } from '../../../api/contract.ts'
import { Chart, type Figure } from '../components/chart.tsx'
import { Callout, Segments } from '../components/ui.tsx'
import { useQuery, useSession } from '../data/hooks.ts'
import type { Io, Stats } from '../data/io-history.ts'
import { useParameter } from '../data/route.ts'
import { spikesOf } from '../data/spikes.ts'
import { show, showTime } from '../data/text.ts'
import { type Focus, MinuteCard, selectMinute } from './minute.tsx'

type Policy = Reply<'capacity.show'>['policies'][number]
type Trend = Reply<'trend.capacity'>[number]

/** The figures of a volume, a peer or the cluster, or else those of a disk, in one measurement. */
interface Current {
  io?: Io | undefined
  disk?: Stats['disks'][number] | undefined
}

const trendRefreshMs = 30_000
const dayMs = 86_400_000
/**
 * The labels and colours of the read and write lines in a chart. The colours suit both themes, and
 * differ in lightness too.
 */
const lines = [
  { label: 'Read', colour: '#2b8fd9' },
  { label: 'Write', colour: '#e8952b' },
]

const writeLine = lines.slice(1)
const count = { format: show.count, scaleMin: 100, base: 1000 } as const
const throughput = { format: show.throughput, scaleMin: 2 ** 20, base: 1024 } as const
const latency = { format: show.latency, scaleMin: 1000, base: 1000 } as const

/**
 * A chart of I/O. `recorded` has a column for each line, and `live` takes their values from a
 * measurement.
 */
interface IoChart {
  title: string
  figure: Figure
  recorded: Exclude<keyof Reply<'trend.io'>, 'time_ms'>[]
  live: (now: Current) => (number | null | undefined)[]
  isLatency?: boolean
}

const clientCharts: IoChart[] = [
  {
    title: 'IOPS',
    figure: { lines, ...count },
    recorded: ['read_iops', 'write_iops'],
    live: ({ io }) => [io?.read.iops, io?.write.iops],
  },
  {
    title: 'Throughput',
    figure: { lines, ...throughput },
    recorded: ['read_bytes', 'write_bytes'],
    live: ({ io }) => [io?.read.bytes_per_second, io?.write.bytes_per_second],
  },
  {
    title: 'Latency, p99',
    figure: { lines, ...latency },
    recorded: ['read_p99_us', 'write_p99_us'],
    live: ({ io }) => [io?.read.p99_us, io?.write.p99_us],
    isLatency: true,
  },
]

const diskCharts: IoChart[] = [
  {
    title: 'Commits per second',
    figure: { lines: writeLine, ...count },
    recorded: ['write_iops'],
    live: ({ disk }) => [disk?.commits_per_second],
  },
  {
    title: 'Throughput',
    figure: { lines: writeLine, ...throughput },
    recorded: ['write_bytes'],
    live: ({ disk }) => [disk?.write_bytes_per_second],
  },
  {
    title: 'Latency, median',
    figure: { lines, ...latency },
    recorded: ['read_median_us', 'write_median_us'],
    live: ({ disk }) => [disk?.read_us, disk?.write_us],
    isLatency: true,
  },
]

const spaceFigure: Figure = {
  lines: [
    { label: 'Used', colour: '#1ba3b8' },
    { label: 'Usable', colour: '#8896a6', isLimit: true },
  ],
  format: show.size,
  scaleMin: 2 ** 20,
  base: 1024,
}

function useRange() {
  const [chosen] = useParameter('range')
  const range = chosen === 'day' || chosen === 'month' ? chosen : 'hour'
  return { range, isLive: chosen === 'live' } as const
}

/** Returns the figures of `focus` in a measurement of the cluster. */
function currentOf(stats: Stats | null, { volume, peer, disk }: Focus): Current {
  if (disk !== undefined) return { disk: stats?.disks.find(one => one.id === disk) }
  if (peer !== undefined) return { io: stats?.peers.find(one => one.name === peer) }
  if (volume !== undefined) return { io: stats?.volumes.find(one => one.name === volume) }
  return { io: stats?.total }
}

/**
 * Shows the I/O of a volume, a peer, a disk, or else the cluster. The legends show the current rates, and a
 * click on a chart explains that minute.
 */
export function IoCharts(focus: Focus) {
  const session = useSession()
  const { range, isLive } = useRange()
  const [at] = useParameter('at')
  const atMs = /^[1-9]\d{0,13}$/.test(at) ? Number(at) : undefined
  const trend = useQuery('trend.io', { query: { range, ...focus } }, trendRefreshMs)
  useEffect(() => {
    session.watchedVolume = focus.volume ?? ''
  }, [focus.volume])
  const recorded = isLive ? undefined : trend.data
  const lastMs = recorded?.time_ms.at(-1) ?? 0
  // The live samples continue the last hour up to the present.
  const live = range === 'hour' ? session.io.samples.filter(one => one.timeMs > lastMs) : []
  const times = [...(recorded?.time_ms ?? []), ...live.map(one => one.timeMs)]
  const minuteOf = (index: number) => recorded?.peak_ms[index] ?? times[index]!
  const now = currentOf(session.io.latest, focus)
  const charts = (focus.disk === undefined ? clientCharts : diskCharts).map(chart => {
    const liveValues = live.map(one => chart.live(currentOf(one.stats, focus)))
    const columns = chart.recorded.map((name, line) => [
      ...(recorded?.[name] ?? []),
      ...liveValues.map(values => values[line] ?? null),
    ])
    // A customer's session measures nothing, so its legends show the newest step.
    const current = session.isScoped ? columns.map(one => one.at(-1)) : chart.live(now)
    // The live samples are shorter than the recorded ones, so their peaks cannot be compared.
    const compared = isLive ? columns : chart.recorded.map(name => recorded?.[name] ?? [])
    return { ...chart, columns, current, spikes: chart.isLatency ? spikesOf(compared) : [] }
  })
  const spikes = charts.flatMap(one => one.spikes)
  return (
    <div class="io">
      <RangeChoice />
      <IoNotes now={now.io ?? null} unreported={session.io.latest?.unreported ?? []} />
      <div class="charts">
        {charts.map(({ title, figure, columns, current, spikes: own }) => (
          <Chart
            {...{ title, figure }}
            current={current.map(value => value ?? null)}
            data={[times.map(ms => ms / 1000), ...columns]}
            spikes={own}
            selected={atMs && atMs / 1000}
            onPick={index => selectMinute(minuteOf(index))}
          />
        ))}
      </div>
      {trend.error && !isLive ? <p class="muted">The recorded history is not available.</p> : null}
      <MinuteChoice
        atMs={atMs}
        spikes={spikes.map(one => ({ ...one, timeMs: minuteOf(one.index) }))}
      />
      {atMs && <MinuteCard key={atMs} {...{ atMs, focus }} />}
    </div>
  )
}

function RangeChoice() {
  const recorded = { '': 'Hour', day: 'Day', month: 'Month' }
  const options = Object.entries(useSession().isScoped ? recorded : { live: 'Live', ...recorded })
  return (
    <div class="line range">
      <h2>Performance</h2>
      <Segments parameter="range" label="Time range" options={options} />
    </div>
  )
}

/** Selects a minute without the pointer: by its time, or from the spikes. */
function MinuteChoice(props: {
  atMs: number | undefined
  spikes: { timeMs: number; value: number }[]
}) {
  const today = showTime(Date.now()).slice(0, 10)
  const choose = (text: string) => {
    const timeMs = new Date(text).getTime()
    // While the year is being typed, it is one of antiquity.
    if (timeMs > 0) selectMinute(timeMs)
  }
  return (
    <div class="line minute-choice">
      <label>
        <span class="muted">Was it the storage? Click a chart, or enter a time</span>
        <input
          type="datetime-local"
          ref={useInputText(props.atMs ? showTime(props.atMs).slice(0, 16).replace(' ', 'T') : '')}
          onChange={event => choose(event.currentTarget.value)}
        />
      </label>
      {props.spikes.map(({ timeMs, value }) => (
        <button type="button" onClick={() => selectMinute(timeMs)}>
          {show.latency(value)} at{' '}
          {showTime(timeMs).slice(showTime(timeMs).startsWith(today) ? 11 : 5, 16)}
        </button>
      ))}
    </div>
  )
}

/**
 * Sets the text of a field only when `text` changes. Each live sample would otherwise erase what
 * is being typed.
 */
function useInputText(text: string) {
  const field = useRef<HTMLInputElement>(null)
  useEffect(() => {
    if (field.current!.value !== text) field.current!.value = text
  }, [text])
  return field
}

function IoNotes({ now, unreported }: { now: Io | null; unreported: string[] }) {
  return (
    <>
      {now && now.in_flight > 0 && now.read.iops + now.write.iops === 0 && (
        <Callout tone="warn">
          No read or write has completed, while {now.in_flight} are in flight.
        </Callout>
      )}
      {unreported.length > 0 && (
        <p class="muted">The current figures do not include {unreported.join(', ')}: no reply.</p>
      )}
    </>
  )
}

/** Shows the used space of each policy over time, and when it will be full. */
export function CapacityCharts({ policies }: { policies: Policy[] }) {
  const { range } = useRange()
  const trends = useQuery('trend.capacity', { query: { range } }, trendRefreshMs).data
  return policies.map(policy => (
    <CapacityChart
      key={policy.name}
      policy={policy}
      trend={trends?.find(one => one.policy === policy.name)}
    />
  ))
}

function CapacityChart({ policy, trend }: { policy: Policy; trend: Trend | undefined }) {
  const { name, redundancy, used, available, limited_by: limit } = policy
  const usable = used === null || available === null ? null : used + available
  const times = trend?.time_ms ?? []
  return (
    <Chart
      title={`Capacity of ${name}`}
      figure={spaceFigure}
      current={[used, usable]}
      data={[
        [...times, Math.max(Date.now(), times.at(-1) ?? 0)].map(ms => ms / 1000),
        [...(trend?.used ?? []), used],
        [...(trend?.usable ?? []), usable],
      ]}
    >
      <div class="caption">
        {trend && <Forecast trend={trend} />}
        <p class="muted">
          {redundancy}, {show.size(policy.provisioned)} provisioned.{' '}
          {available === null ? 'A disk has not reported yet' : `${show.size(available)} available`}
          {limit && `, limited by disk ${limit.disk} on ${limit.peer}`}.
          {policy.used_is_estimate && ' The used space is an estimate.'}
        </p>
      </div>
    </Chart>
  )
}

function Forecast({ trend: { bytes_per_day: rate, full_ms: fullMs } }: { trend: Trend }) {
  if (rate === null) return <p>A forecast needs an hour of history.</p>
  if (fullMs === null) return <p>At last week's rate, it will not be full within ten years.</p>
  return (
    <p class={fullMs - Date.now() < 30 * dayMs ? 'warn toned' : undefined}>
      At {show.size(rate)} a day, it will be full around{' '}
      <strong>{showTime(fullMs).slice(0, 10)}</strong>.
    </p>
  )
}
