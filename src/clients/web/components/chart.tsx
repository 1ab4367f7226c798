// A line chart over time, drawn by uPlot, with a legend that follows the pointer. It marks spikes, and
// reports a click on a point.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import type { Spike } from '../data/spikes.ts'
import { orDash, showTime } from '../data/text.ts'
import { Card } from './ui.tsx'

/** What a chart shows. It must not change while the chart is mounted. */
export interface Figure {
  lines: { label: string; colour: string; isLimit?: boolean }[]
  format: (value: number) => string
  /** The top of the scale while the values are small. */
  scaleMin: number
  /** The factor between two units of the figure. */
  base: 1000 | 1024
}

interface ChartProps {
  title: string
  figure: Figure
  /** The times in Unix seconds, and then one column for each line. */
  data: uPlot.AlignedData
  /** The values for the legend while the pointer is elsewhere. */
  current: (number | null)[]
  /** The points that get a mark. A click near one counts for it. */
  spikes?: Spike[]
  /** The time in Unix seconds that is marked with a line. */
  selected?: number | undefined
  /** Called with the index of the point that was clicked. */
  onPick?: (index: number) => void
  children?: ComponentChildren
}

/** The properties that the plot reads whenever it draws or is clicked. */
type Marks = Pick<ChartProps, 'spikes' | 'selected' | 'onPick'>

const height = 150
/** The distance in CSS pixels within which a click counts for a spike. A finger is not precise. */
const snapPixels = 12
/** A chart shows at least this time, and widens as the history grows. */
const spanSecondsMin = 60
const daySeconds = 86_400
/**
 * The possible distances between the ticks of the time axis, in seconds. uPlot's own are so far
 * apart that a narrow chart may have no tick at all.
 */
const tickSeconds = [
  ...[15, 30, 60, 120, 300, 600, 900, 1_800],
  ...[1, 2, 3, 6, 12].map(hours => 3_600 * hours),
  ...[1, 2, 4, 7, 14].map(days => daySeconds * days),
]

/** A card with the chart, followed by `children`. */
export function Chart({ title, figure, data, current, children, ...rest }: ChartProps) {
  const marks = useRef<Marks>(rest)
  marks.current = rest
  const host = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(null)
  const [hovered, setHovered] = useState<number | null>(null)
  useEffect(() => {
    const element = host.current!
    const created = new uPlot(plotOptions(figure, element, setHovered), data, element)
    created.hooks.draw = [() => drawMarks(created, figure, marks.current)]
    created.over.addEventListener('click', event => pick(created, event, marks.current))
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
  const seconds = hovered === null ? undefined : data[0][hovered]
  return (
    <Card title={title} aside={seconds && <span class="muted">{showTime(1000 * seconds)}</span>}>
      <dl class="legend">
        {figure.lines.map(({ label, colour }, line) => (
          <div class={label.toLowerCase()} style={{ '--tone': colour }}>
            <dt>{label}</dt>
            <dd>{orDash(seconds ? data[line + 1]![hovered!] : current[line], figure.format)}</dd>
          </div>
        ))}
      </dl>
      <div class={rest.onPick ? 'plot pickable' : 'plot'} ref={host} />
      {children}
    </Card>
  )
}

function pick(plot: uPlot, { clientX }: MouseEvent, { spikes = [], onPick }: Marks): void {
  if (plot.data[0].length === 0) return
  const left = clientX - plot.over.getBoundingClientRect().left
  const distance = (index: number) => Math.abs(plot.valToPos(plot.data[0][index]!, 'x') - left)
  const near = spikes.map(one => one.index).filter(index => distance(index) <= snapPixels)
  onPick?.(near.sort((a, b) => distance(a) - distance(b))[0] ?? plot.posToIdx(left))
}

/**
 * Draws the line at the selected time, and a stem with a dot for each spike, which may be thinner
 * than a pixel.
 */
function drawMarks(plot: uPlot, figure: Figure, { spikes = [], selected }: Marks): void {
  const { ctx, bbox } = plot
  const stem = (x: number, top: number, colour: string, width: number) => {
    ctx.fillStyle = colour
    ctx.fillRect(
      x - (width * uPlot.pxRatio) / 2,
      top,
      width * uPlot.pxRatio,
      bbox.top + bbox.height - top,
    )
  }
  ctx.save()
  const { min, max } = plot.scales.x!
  if (selected !== undefined && selected >= min! && selected <= max!)
    stem(plot.valToPos(selected, 'x', true), bbox.top, getComputedStyle(plot.root).color, 1)
  for (const { line, index, value } of spikes) {
    const [x, y] = [plot.valToPos(plot.data[0][index]!, 'x', true), plot.valToPos(value, 'y', true)]
    stem(x, y, figure.lines[line]!.colour, 2)
    ctx.beginPath()
    ctx.arc(x, y, 4.5 * uPlot.pxRatio, 0, 2 * Math.PI)
    ctx.fill()
  }
  ctx.restore()
}

/** Returns the points of a line that have a gap on both sides, and would be invisible without a dot. */
function isolatedPoints(plot: uPlot, series: number): number[] {
  const values = plot.data[series] as (number | null)[]
  const isGap = (index: number) => (values[index] ?? null) === null
  return [...values.keys()].filter(index => !isGap(index) && isGap(index - 1) && isGap(index + 1))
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
    padding: [8, 26, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: figure.lines[0]!.label } },
    hooks: { setCursor: [plot => onHover(plot.cursor.idx ?? null)] },
    scales: {
      x: { range: plot => timeRange(plot.data[0]) },
      y: { range: (_plot, _min, max) => [0, roundUp(Math.max(max, figure.scaleMin), figure.base)] },
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 64,
        incrs: tickSeconds,
        grid: { show: false },
        values: (_plot, times, _axis, _space, step) => times.map(time => tickLabel(time, step)),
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
      ...figure.lines.map(({ colour, isLimit }) => ({
        stroke: colour,
        ...(isLimit ? { dash: [5, 4] } : { fill: (plot: uPlot) => fadingFill(plot, colour) }),
        width: 1.75,
        points: { show: false, filter: isolatedPoints, size: 5, fill: colour },
      })),
    ],
  }
}

/**
 * Returns the gradient that fills the area below a line. It fades toward the axis, so that the
 * areas of both lines do not mix into a third colour.
 */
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

/** Returns the part of the console's time format that distinguishes ticks `step` seconds apart. */
function tickLabel(seconds: number, step: number): string {
  const text = showTime(1000 * seconds)
  if (step >= daySeconds || text.endsWith('00:00:00')) return text.slice(5, 10)
  return text.slice(11, step >= 60 ? 16 : 19)
}
