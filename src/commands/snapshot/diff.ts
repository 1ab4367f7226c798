import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { formatSizeCell } from '../../cli/format/output.ts'
import { formatTransfer, parseBase } from '../../cli/transfer.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSnapshotName } from '../../common/names.ts'

type Range = Reply<'snapshot.diff'>['ranges'][number]

/**
 * The width of a column of offsets. It is fixed, and fits every offset, so that pages can be
 * printed as they come.
 */
const columnWidth = String(2 ** 46).length

export default class SnapshotDiff extends ShoalCommand {
  static override summary = 'Compare snapshots by their changed ranges, or by a digest'
  static override description =
    'A range has the type "data" if it was written, and "zero" if it was discarded or zeroed. ' +
    'The list comes from the index, with a granularity of 4 KiB, and no data is read. It may ' +
    'include blocks that were rewritten with the same content.\n\n' +
    'With --digest, the peer reads all data of one snapshot. Two snapshots have the same digest if ' +
    'they read the same, in any cluster and under any policy. Zeros are skipped, so a copy in a ' +
    'larger volume has the digest of its source.'
  static override examples = [
    '<%= config.bin %> snapshot diff db0@monday db0@tuesday',
    '<%= config.bin %> snapshot diff db0@monday --digest',
  ]
  static override args = {
    from: Args.string({ required: true, description: 'earlier snapshot, as VOLUME@NAME' }),
    to: Args.string({ description: 'later snapshot of the same volume' }),
  }
  static override flags = {
    'no-headers': listFlags['no-headers'],
    parsable: listFlags.parsable,
    digest: Flags.boolean({ description: 'print a digest of the content of one snapshot' }),
    raw: Flags.boolean({
      description:
        'print what sha256sum prints for the raw image, which is slower if that is sparse',
      dependsOn: ['digest'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotDiff)
    if (Boolean(flags.digest) === (args.to !== undefined))
      throw new ShoalError('usage', 'name either two snapshots, or one and --digest', {
        next: 'shoal snapshot diff VOLUME@EARLIER VOLUME@LATER',
      })
    if (args.to === undefined) {
      const input = { params: { name: args.from }, query: { raw: flags.raw === true } }
      const found = await this.client(flags).call('snapshot.digest', input)
      return this.print(flags.json, found, () => `${found.digest}  ${found.name}`)
    }
    const { volume, snapshot: from } = parseSnapshotName(args.from)
    const to = parseBase(volume, args.to)
    const api = this.client(flags)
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
