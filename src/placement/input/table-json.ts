// Converts PG tables to and from the JSON rows of `shoal placement plan`. The input is a file that
// the operator may have edited, so it is fully validated.
import { formatValue, PlacementError } from '../errors.ts'
import { COPIES_MAX, DISKS_MAX, EC_DATA_MAX, EC_PARITY_MAX, HOLE, PGS_MAX } from '../limits.ts'
import type { Id, PgTable, Policy } from '../types.ts'
import { checkId } from './ids.ts'

const WIDTH_MAX = Math.max(COPIES_MAX, EC_DATA_MAX + EC_PARITY_MAX)

/** Returns each PG's disk IDs by position. A hole is null, and trailing holes are omitted. */
export function rowsOf(table: PgTable): (Id | null)[][] {
  const rows: (Id | null)[][] = []
  for (let pg = 0; pg < table.pgs; pg++) {
    const row: (Id | null)[] = []
    for (let at = pg * table.width; at < (pg + 1) * table.width; at++) {
      const disk = table.slots[at]
      row.push(disk === HOLE ? null : table.disks[disk])
    }
    while (row.length > 0 && row[row.length - 1] === null) row.pop()
    rows.push(row)
  }
  return rows
}

/**
 * Reads the tables of `policies` from the untrusted output of an earlier plan.
 * @throws PlacementError if the file is malformed.
 */
export function tablesFrom(previous: unknown, policies: readonly Policy[]): PgTable[] {
  const { policies: list, disks } = (previous ?? {}) as { policies?: unknown; disks?: unknown }
  if (!Array.isArray(list)) {
    throw new PlacementError(
      'bad_input',
      'the previous file has no list "policies"',
      'pass the output of an earlier plan',
    )
  }
  const wanted = new Set(policies.map(policy => policy.name))
  const tables = list.map(tableFromRows).filter(table => wanted.has(table.name))
  if (Array.isArray(disks)) checkListed(tables, disks)
  return tables
}

/**
 * Rejects disks that the earlier plan's own disk list lacks. A disk that is missing only from the
 * topology has been removed, but one that the plan never listed is a typing error.
 */
function checkListed(tables: readonly PgTable[], disks: readonly unknown[]): void {
  const listed = new Set(disks.map(one => (one as { disk?: unknown } | null)?.disk))
  for (const { name, disks: named } of tables) {
    const unknown = named.find(id => !listed.has(id))
    if (unknown === undefined) continue
    throw new PlacementError(
      'unknown_disk',
      `the previous table of ${JSON.stringify(name)} names disk ${formatValue(unknown)}`,
      'the list "disks" in that file has no such disk: correct the name, or omit the list',
    )
  }
}

/** Parses the rows that `rowsOf` produces. */
function tableFromRows(value: unknown): PgTable {
  const { name: given, table } = (value ?? {}) as { name?: unknown; table?: unknown }
  const name = checkId(given, 'name of a previous policy')
  if (!Array.isArray(table) || table.length > PGS_MAX || !table.every(isRow)) {
    throw new PlacementError(
      'bad_table',
      `the previous table of ${JSON.stringify(name)} is not a list of rows of disks`,
      'pass the output of an earlier plan',
    )
  }
  const width = table.reduce((widest: number, row) => Math.max(widest, row.length), 1)
  const numbers = new Map<Id, number>()
  const slots = new Uint16Array(table.length * width).fill(HOLE)
  table.forEach((row, pg) => {
    checkNoDuplicate(row, pg, name)
    row.forEach((entry, position) => {
      if (entry === null) return
      slots[pg * width + position] = numberOf(checkId(entry, `row ${pg}`), numbers)
    })
  })
  return { name, pgs: table.length, width, disks: [...numbers.keys()], slots }
}

/** Rejects a disk that occurs twice in a row. The planner would count the duplicate as lost. */
function checkNoDuplicate(row: readonly unknown[], pg: number, name: Id): void {
  const duplicate = row.find((entry, at) => entry !== null && row.indexOf(entry) < at)
  if (duplicate === undefined) return
  throw new PlacementError(
    'bad_table',
    `row ${pg} of the previous table of ${JSON.stringify(name)} names disk ${formatValue(duplicate)} twice`,
    'pass the output of an earlier plan',
  )
}

function isRow(row: unknown): row is (Id | null)[] {
  return Array.isArray(row) && row.length <= WIDTH_MAX
}

function numberOf(id: Id, numbers: Map<Id, number>): number {
  const index = numbers.get(id)
  if (index !== undefined) return index
  if (numbers.size >= DISKS_MAX) {
    throw new PlacementError('too_many_disks', `more than ${DISKS_MAX} disks`, 'split the cluster')
  }
  numbers.set(id, numbers.size)
  return numbers.size - 1
}
