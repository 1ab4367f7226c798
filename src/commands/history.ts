import { Flags } from '@oclif/core'
import type { Reply } from '../api/contract.ts'
import { listFlags, ShoalCommand } from '../cli/base-command.ts'
import { renderList } from '../cli/format/output.ts'
import { systemClock } from '../common/clock.ts'
import { parseDuration } from '../common/duration.ts'
import type { Column } from '../common/text/table.ts'

type Entry = Reply<'history.list'>[number]

const columns: Column<Entry>[] = [
  { header: 'id', value: row => String(row.id), align: 'right', isWide: true },
  { header: 'time', value: row => row.time },
  { header: 'actor', value: row => row.actor },
  { header: 'peer', value: row => row.peer },
  { header: 'origin', value: row => row.origin ?? '-', isWide: true },
  { header: 'outcome', value: row => row.outcome },
  { header: 'request', value: formatRequest },
]

export default class History extends ShoalCommand {
  static override summary = 'List who changed what, and the requests that were refused'
  static override description =
    'The history covers the requests to all peers, oldest first. The actor is a token, or the ' +
    'user who opened the unix socket of a peer. A request whose outcome is started or failed may ' +
    'or may not have taken effect.\n\n' +
    'The cluster keeps about 30,000 changes, and separately about 3,000 refusals. What it does by ' +
    'itself, such as a rebuild, is in shoal event list.'
  static override examples = [
    '<%= config.bin %> history --since 1d',
    '<%= config.bin %> history --match db0 --all',
    '<%= config.bin %> history --outcome refused -o wide',
  ]
  static override flags = {
    ...listFlags,
    since: Flags.string({
      description: 'show all requests newer than this, for example 1h',
      helpValue: 'DURATION',
    }),
    match: Flags.string({
      description: 'show only entries that contain this text, such as a volume or a user',
      helpValue: 'TEXT',
    }),
    outcome: Flags.option({
      description: 'show only requests with this outcome',
      options: ['started', 'done', 'refused', 'failed'] as const,
    })(),
    limit: Flags.integer({
      description: 'show only this many of the newest entries (default: 100)',
      helpValue: 'COUNT',
      min: 1,
    }),
    all: Flags.boolean({ char: 'a', description: 'show all entries', exclusive: ['limit'] }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(History)
    const { since, match, outcome } = flags
    const limit = flags.limit ?? (flags.all || since ? Number.MAX_SAFE_INTEGER : 100)
    const query = {
      limit,
      ...(since ? { since_ms: systemClock.nowMs() - parseDuration(since) } : {}),
      ...(match ? { match } : {}),
      ...(outcome ? { outcome } : {}),
    }
    const entries = await this.client(flags).call('history.list', { query })
    const options = this.listOptions(flags)
    this.print(false, entries, () => renderList(entries, columns, one => String(one.id), options))
    if (entries.length === limit && flags.limit === undefined)
      this.note(`these are the newest ${limit} entries; for the rest: shoal history --all`)
  }
}

function formatRequest({ operation, input, error }: Entry): string {
  return [operation, input, error && `(${error})`].filter(Boolean).join(' ')
}
