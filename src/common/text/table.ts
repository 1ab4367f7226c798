// Renders the tables of list commands. Headers are upper case, columns are two spaces apart, and
// there are no borders, so that awk can parse the output.

import { printable } from './printable.ts'

/** One column of a table whose rows have type `T`. */
export interface Column<T> {
  header: string
  value: (row: T) => string
  align?: 'left' | 'right'
  /** Whether the column is shown only with `-o wide`. */
  isWide?: boolean
}

/** The options for printing a table. By default a table has a header and omits the wide columns. */
export interface TableOptions {
  hasHeader?: boolean
  isWide?: boolean
}

/** Renders aligned rows without a trailing newline. */
export function renderTable<T>(
  rows: readonly T[],
  columns: readonly Column<T>[],
  options: TableOptions = {},
): string {
  const shown = columns.filter(column => options.isWide || !column.isWide)
  const cells = rows.map(row => shown.map(column => sanitizeCell(column.value(row))))
  if (options.hasHeader !== false) cells.unshift(shown.map(column => column.header.toUpperCase()))
  const widths = shown.map((_, index) => Math.max(...cells.map(row => row[index]!.length), 0))
  return cells
    .map(row =>
      row
        .map((cell, index) =>
          shown[index]!.align === 'right'
            ? cell.padStart(widths[index]!)
            : cell.padEnd(widths[index]!),
        )
        .join('  ')
        .trimEnd(),
    )
    .join('\n')
}

/**
 * Replaces control characters, and turns an empty cell into a dash so that splitting at whitespace
 * still yields every column.
 */
function sanitizeCell(text: string): string {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern removes them
  return printable(text.replace(/[\x00-\x1f\x7f]/g, '?')) || '-'
}
