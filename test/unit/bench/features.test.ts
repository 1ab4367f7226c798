// Tests how the benchmark of the features reduces its runs to a table.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { Cost } from '../../bench/features/bench.ts'
import { renderTable } from '../../bench/features/table.ts'

const cost = (time: number, written: number | null = null): Cost => ({
  row: 'flatten',
  unit: 's per GiB',
  time,
  written,
})

test('a cell has the median of the costs, and the median of their ratios within each round', () => {
  const small = [1, 2, 9].map(time => ({ bytes: 2 ** 26, current: cost(time) }))
  const large = [
    { bytes: 2 ** 29, current: cost(1, 3), baseline: cost(10, 6) },
    { bytes: 2 ** 29, current: cost(2, 3), baseline: cost(2, 6) },
    { bytes: 2 ** 29, current: cost(3, 3), baseline: cost(12, 6) },
  ]
  assert.is(
    renderTable([...small, ...large]).split('\n')[2],
    '| flatten | s per GiB | 2.00 | 2.00 (0.25) | 3.00 (0.50) |',
  )
})

test.run()
