// The live charts of IOPS, throughput and latency, for the cluster or for one volume.
import { useEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import { useSession } from '../data/hooks.ts'
import type { Io } from '../data/io-history.ts'
import { show } from '../data/text.ts'
import { Callout, Card } from './ui.tsx'

interface Figure {
  title: string
  of: (rate: Io['read']) => number | null
  format: (value: number) => string
  /** The top of the scale while there is little or no I/O. */
  scaleMin: number
  /** The factor between two units of the figure. */
  base: 1000 | 1024
}

const figures: Figure[] = [
  { title: 'IOPS', of: rate => rate.iops, format: show.count, scaleMin: 100, base: 1000 },
  {
    title: 'Throughput',
    of: rate => rate.bytes_per_second,
    format: show.throughput,
    scaleMin: 2 ** 20,
    base: 1024,
  },
  {
    title: 'Latency, p99',
    of: rate => rate.p99_us,
    format: show.latency,
    scaleMin: 1000,
    base: 1000,
  },
]

/** These colours suit both themes, and differ in lightness too. components.css repeats them. */
const kinds = [
  { name: 'read', label: 'Read', colour: '#2b8fd9' },
  { name: 'write', label: 'Write', colour: '#e8952b' },
] as const

const height = 150
/** A chart shows at least this time, and widens as the history grows. */
const spanSecondsMin = 60

/** Shows the I/O of `volume`, or of the cluster if it is absent. */
export function IoCharts({ volume }: { volume?: string }) {
  const { io } = useSession()
  const series = io.series(volume)
  const unreported = volume === undefined ? (io.latest?.unreported ?? []) : []
  const { read, write, in_flight = 0 } = series.at(-1)?.io ?? {}
  return (
    <div class="io">
      {in_flight > 0 && read?.iops === 0 && write?.iops === 0 && (
        <Callout tone="warn">
          No read or write has completed, while {in_flight} are in flight.
        </Callout>
      )}
      <div class="charts">
        {figures.map(figure => (
          <Chart
            figure={figure}
            data={[
              series.map(one => one.timeMs / 1000),
              ...kinds.map(kind => series.map(one => one.io && figure.of(one.io[kind.name]))),
            ]}
          />
        ))}
      </div>
      {unreported.length > 0 && (
        <p class="muted">The charts do not include {unreported.join(', ')}: no reply.</p>
      )}
    </div>
  )
}

function Chart({ figure, data }: { figure: Figure; data: uPlot.AlignedData }) {
  const host = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(null)
  const [hovered, setHovered] = useState<number | null>(null)
  useEffect(() => {
    const element = host.current!
    const created = new uPlot(plotOptions(figure, element, setHovered), data, element)
    const resizes = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height }),
    )
    resizes.observe(element)
    plot.current = created
    return () => {
      resizes.disconnect()
      created.destroy()
    }
  }, [figure])
  useEffect(() => plot.current?.setData(data), [data])
  const index = hovered ?? data[0].length - 1
  const time = hovered !== null && <span class="muted">{clockTime(data[0][index] ?? 0)}</span>
  return (
    <Card title={figure.title} aside={time}>
      <dl class="legend">
        {kinds.map((kind, line) => {
          const value = data[line + 1]![index] ?? null
          return (
            <div class={kind.name}>
              <dt>{kind.label}</dt>
              <dd>{value === null ? '–' : figure.format(value)}</dd>
            </div>
          )
        })}
      </dl>
      <div class="plot" ref={host} />
    </Card>
  )
}

function plotOptions(
  figure: Figure,
  element: HTMLElement,
  onHover: (index: number | null) => void,
): uPlot.Options {
  const axis = {
    // A function is evaluated for each drawing, so the colour follows the theme.
    stroke: () => getComputedStyle(element).color,
    font: `11px ${getComputedStyle(element).fontFamily}`,
    ticks: { show: false },
  }
  return {
    width: element.clientWidth,
    height,
    padding: [8, 4, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: 'io' } },
    hooks: { setCursor: [plot => onHover(plot.cursor.idx ?? null)] },
    scales: {
      x: { range: plot => timeRange(plot.data[0]) },
      y: { range: (_plot, _min, max) => [0, roundUp(Math.max(max, figure.scaleMin), figure.base)] },
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 80,
        grid: { show: false },
        values: (_plot, times) => times.map(clockTime),
      },
      {
        ...axis,
        size: figure.base === 1024 ? 66 : 48,
        grid: { stroke: '#8896a626', width: 1 },
        splits: (_plot, _axis, _min, max) => [0, max / 2, max],
        values: (_plot, values) => values.map(value => (value === 0 ? '0' : figure.format(value))),
      },
    ],
    series: [
      {},
      ...kinds.map(({ colour }) => ({
        stroke: colour,
        fill: (plot: uPlot) => fadingFill(plot, colour),
        width: 1.75,
        points: { show: false },
      })),
    ],
  }
}

/** Fades toward the axis, so that the areas of both lines do not mix into a third colour. */
function fadingFill({ ctx, bbox }: uPlot, colour: string): CanvasGradient {
  const gradient = ctx.createLinearGradient(0, bbox.top || 0, 0, bbox.top + bbox.height || 0)
  gradient.addColorStop(0, `${colour}55`)
  gradient.addColorStop(1, `${colour}00`)
  return gradient
}

function timeRange(times: ArrayLike<number>): [number, number] {
  const end = times[times.length - 1] ?? Date.now() / 1000
  return [Math.min(times[0] ?? end, end - spanSecondsMin), end]
}

/** Returns the next value that is round, and has a round half, in the unit in which it is shown. */
function roundUp(value: number, base: number): number {
  const unit = base ** Math.floor(Math.log2(value) / Math.log2(base))
  const steps = [1, 2, 4, 6, 10, 20, 30, 40, 60, 100, 200, 300, 400, 600, base]
  return unit * (steps.find(step => unit * step >= value) ?? base)
}

function clockTime(seconds: number): string {
  return new Date(1000 * seconds).toTimeString().slice(0, 8)
}
