// The table that every list uses, with its sorting, its selection of rows and its pages.
import type { ComponentChildren } from 'preact'
import { useEffect } from 'preact/hooks'
import { type Query, useNarrow } from '../data/hooks.ts'
import { setParameters, useParameter } from '../data/route.ts'
import type { IconName } from './icon.tsx'
import { Empty, ErrorNote, Pending } from './ui.tsx'

/** A column. The first one names the row. */
export interface Column<Row> {
  header: string
  cell: (row: Row) => ComponentChildren
  /**
   * `number` aligns it to the right, and `buttons` hides its header. `wide` hides it on a phone, or with
   * `below` moves it under the row's name.
   */
  class?: string
  /** The value of the parameter `sort` that a click on the header selects. */
  sort?: string
}

interface TableProps<Row> {
  columns: Column<Row>[]
  rows: readonly Row[] | undefined
  keyOf: (row: Row) => string
  /** The query that the rows come from, whose progress and error are shown. */
  query?: Query<unknown>
  empty: { icon: IconName; title: string; hint?: string }
  /** The keys of the selected rows. Without it, rows cannot be selected. */
  selection?: [ReadonlySet<string>, (keys: Set<string>) => void]
  /** Names a row for screen readers, if its key is an ID. A selection needs IDs, because names are reused. */
  nameOf?: (row: Row) => string
}

/** Shows `rows`, or why there are none. */
export function Table<Row>({
  columns,
  rows,
  keyOf,
  query,
  empty,
  selection,
  nameOf = keyOf,
}: TableProps<Row>) {
  const below = useNarrow() ? columns.filter(one => one.class?.includes('below')) : []
  if (!rows) return <Pending query={query!} />
  if (rows.length === 0) return <Empty {...empty}>{empty.hint}</Empty>
  return (
    <>
      <ErrorNote error={query?.error} />
      <table>
        <thead>
          <tr>
            {selection && (
              <Checkbox label="all rows" keys={rows.map(keyOf)} selection={selection} />
            )}
            {columns.map(column => (
              <Header key={column.header} column={column} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map(row => (
            <tr key={keyOf(row)}>
              {selection && (
                <Checkbox label={nameOf(row)} keys={[keyOf(row)]} selection={selection} />
              )}
              <th scope="row">
                {columns[0]!.cell(row)}
                {below.map(column => (
                  <div class="muted">{column.cell(row)}</div>
                ))}
              </th>
              {columns.slice(1).map(column => (
                <td class={column.class}>{!below.includes(column) && column.cell(row)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </>
  )
}

function Checkbox(props: {
  label: string
  keys: string[]
  selection: NonNullable<TableProps<unknown>['selection']>
}) {
  const [selected, select] = props.selection
  const isChecked = props.keys.every(key => selected.has(key))
  const toggle = () => {
    const others = [...selected].filter(key => !props.keys.includes(key))
    select(new Set(isChecked ? others : [...others, ...props.keys]))
  }
  return (
    <td class="select">
      <input
        type="checkbox"
        aria-label={`Select ${props.label}`}
        checked={isChecked}
        onChange={toggle}
      />
    </td>
  )
}

/** Returns the order that the URL selects. In its parameter `sort`, a leading `-` means descending. */
export function useSort(): { sort: string; descending: boolean } {
  const [text] = useParameter('sort')
  return { sort: text.replace(/^-/, ''), descending: text.startsWith('-') }
}

function Header<Row>({ column: { header, class: classes, sort } }: { column: Column<Row> }) {
  const current = useSort()
  const isSorted = sort === current.sort
  // The largest numbers are the ones that the operator looks for.
  const willDescend = isSorted ? !current.descending : classes?.includes('number')
  const order = current.descending ? 'descending' : 'ascending'
  return (
    <th scope="col" class={classes} aria-sort={isSorted ? order : undefined}>
      {sort ? (
        <button
          type="button"
          onClick={() => setParameters({ sort: willDescend ? `-${sort}` : sort })}
        >
          {header}
        </button>
      ) : (
        <span>{header}</span>
      )}
    </th>
  )
}

/** The rows of one page. */
export const pageLength = 50

/** Returns the index of the first row of the page that the URL selects. */
export function useOffset(): number {
  return pageLength * Math.max(0, (Number.parseInt(useParameter('page')[0], 10) || 1) - 1)
}

/**
 * Moves between the pages of `total` rows, which is 0 while they are loading. It leaves a page whose
 * rows have all been deleted, and renders nothing if the rows fit on the first.
 */
export function Pager({ total }: { total: number }) {
  const offset = useOffset()
  const page = offset / pageLength + 1
  const last = Math.max(1, Math.ceil(total / pageLength))
  const go = (to: number) => setParameters({ page: String(Math.min(to, last)) })
  useEffect(() => {
    if (total > 0 && page > last) go(last)
  }, [total])
  if (offset === 0 && total <= pageLength) return null
  return (
    <div class="pager line">
      <span class="muted">
        Page {page} of {last}
      </span>
      <button type="button" class="small end" disabled={page <= 1} onClick={() => go(page - 1)}>
        Previous
      </button>
      <button type="button" class="small" disabled={page >= last} onClick={() => go(page + 1)}>
        Next
      </button>
    </div>
  )
}

/** A `Table` that shows one page of its rows. A page of the console can have one of these. */
export function PagedTable<Row>(props: TableProps<Row>) {
  const offset = useOffset()
  return (
    <>
      <Table {...props} rows={props.rows?.slice(offset, offset + pageLength)} />
      <Pager total={props.rows?.length ?? 0} />
    </>
  )
}

/** Returns the query for a list route that sends only the first matches of the page's search. */
export function useFirstRows(): { match: string; limit: number } {
  return { match: useParameter('match')[0].trim(), limit: pageLength }
}

/** Points out that the reply to `useFirstRows` may be incomplete. */
export function FirstRowsNote({ rows }: { rows: readonly unknown[] | undefined }) {
  if (rows?.length !== pageLength) return null
  return <p class="pager muted">These are the first {pageLength}. Search to find the others.</p>
}
