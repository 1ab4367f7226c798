// The base of the commands that print the changed ranges or the digest of a snapshot.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { listFlags, ShoalCommand } from './base-command.ts'
import { formatSizeCell } from './format/output.ts'
import { formatTransfer } from './transfer.ts'

type Range = Reply<'snapshot.diff'>['ranges'][number]

/** How a result is printed. */
interface Output {
  json: boolean
  'no-headers': boolean
  parsable: boolean
}

/** The flags for the list of ranges. */
export const rangeFlags = { 'no-headers': listFlags['no-headers'], parsable: listFlags.parsable }

/**
 * The width of a column of offsets. It is fixed, and fits every offset, so that pages can be
 * printed as they come.
 */
const columnWidth = String(2 ** 46).length

/** A command that compares snapshots without transferring their data. */
export abstract class ComparingCommand extends ShoalCommand {
  /** Prints the digest of a snapshot, or with `raw` the SHA-256 of its image. */
  protected async printDigest(
    api: ApiClient,
    name: string,
    raw: boolean,
    { json }: Output,
  ): Promise<void> {
    const found = await api.call('snapshot.digest', { params: { name }, query: { raw } })
    this.print(json, found, () => `${found.digest}  ${found.name}`)
  }

  /** Prints the ranges of a volume that have changed between two of its snapshots. */
  protected async printRanges(
    api: ApiClient,
    { volume, from, to }: { volume: string; from: string; to: string },
    flags: Output,
  ): Promise<void> {
    const result = { volume, from, to, data_bytes: 0, zero_bytes: 0, ranges: [] as Range[] }
    for (let offset: number | null = 0; offset !== null;) {
      const input = { params: { name: volume }, query: { from, to, offset } }
      const page: Reply<'snapshot.diff'> = await api.call('snapshot.diff', input)
      for (const { zero, length } of page.ranges)
        result[zero ? 'zero_bytes' : 'data_bytes'] += length
      if (flags.json) result.ranges = result.ranges.concat(page.ranges)
      else {
        const lines = page.ranges.map(range => formatRange(range, flags.parsable))
        if (offset === 0 && !flags['no-headers']) lines.unshift(row('OFFSET', 'LENGTH', 'TYPE'))
        this.print(false, null, () => lines.join('\n'))
      }
      offset = page.next
    }
    if (flags.json) this.print(true, result, () => '')
    else if (!flags['no-headers']) this.note(formatTransfer(result))
  }
}

function formatRange({ offset, length, zero }: Range, isExact: boolean): string {
  return row(String(offset), formatSizeCell(length, isExact), zero ? 'zero' : 'data')
}

function row(offset: string, length: string, type: string): string {
  return `${offset.padStart(columnWidth)}  ${length.padStart(columnWidth)}  ${type}`
}
