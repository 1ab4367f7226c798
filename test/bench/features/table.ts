// Reduces the runs of the table of features to their medians, and renders them as Markdown.
import { formatSize } from '../../../src/common/units.ts'
import { median } from '../against/median.ts'
import type { Cost } from './bench.ts'

/** The cost of a row in one round, with volumes of `bytes`. */
export interface Sample {
  bytes: number
  current: Cost
  baseline?: Cost
}

const figure = (value: number) => (value >= 100 ? value.toFixed(0) : value.toPrecision(3))

/**
 * Returns a table with a column for each size. Each cell is a median, and so is its ratio to the
 * baseline, which follows in parentheses. The written bytes are those of the last size.
 */
export function renderTable(samples: readonly Sample[]): string {
  const sizes = [...new Set(samples.map(one => one.bytes))]
  const cell = (all: Sample[], key: 'time' | 'written') => {
    const values = all.map(one => one.current[key]).filter(value => value !== null)
    if (values.length === 0) return ''
    const compared = all.filter(one => one.baseline?.[key])
    const ratios = compared.map(one => one.current[key]! / one.baseline![key]!)
    const ratio = ratios.length > 0 ? ` (${median(ratios).toFixed(2)})` : ''
    return `${figure(median(values))}${ratio}`
  }
  const lines = [...Map.groupBy(samples, one => one.current.row)].map(([row, all]) => {
    const bySize = sizes.map(bytes => all.filter(one => one.bytes === bytes))
    const times = bySize.map(some => cell(some, 'time'))
    return [row, all[0]!.current.unit, ...times, cell(bySize.at(-1)!, 'written')]
  })
  const head = ['', 'unit', ...sizes.map(bytes => formatSize(bytes)), 'bytes written per byte']
  const [first, ...rest] = [head, ...lines].map(cells => `| ${cells.join(' | ')} |`)
  return [first, `|---|---|${'--:|'.repeat(sizes.length + 1)}`, ...rest].join('\n')
}
