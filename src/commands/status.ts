import { Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import { ShoalCommand } from '../cli/base-command.ts'
import { formatStatus } from '../cli/format/status.ts'
import { glanceMs, liveFlags, showLive } from '../cli/live-view.ts'
import { exitCode } from '../common/exit-code.ts'

export default class Status extends ShoalCommand {
  static override summary = 'Show cluster health, capacity, I/O and running tasks'
  static override description =
    'The I/O line covers the clients of all peers. It is measured for a quarter of a second, or ' +
    'with --watch for each interval. With --watch and --json, each report is one line.'
  static override examples = [
    '<%= config.bin %> status',
    '<%= config.bin %> status --exit-code',
    '<%= config.bin %> status --watch --interval 5s',
  ]
  static override flags = {
    'exit-code': Flags.boolean({
      char: 'x',
      description: 'exit with status 10 unless the cluster is healthy',
      exclusive: ['watch', 'count'],
    }),
    watch: Flags.boolean({ char: 'w', description: 'refresh the status until interrupted' }),
    ...liveFlags,
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(Status)
    const api = this.client(flags)
    if (flags.watch || flags.count !== undefined) {
      const fetch = async (windowMs: number) => {
        // The status comes second, so that it is not an interval old when it is shown.
        const io = await measureIo(api, windowMs)
        return { ...(await api.call('status.show')), io }
      }
      return showLive({ fetch, render: report => formatStatus(report, report.io) }, flags)
    }
    const [status, io] = await Promise.all([api.call('status.show'), measureIo(api, glanceMs)])
    this.print(flags.json, { ...status, io }, () => formatStatus(status, io))
    if (flags['exit-code'] && status.health !== 'ok') process.exitCode = exitCode.degraded
  }
}

/** Returns null on any error, because the health must be shown even without the figures. */
function measureIo(api: ApiClient, window_ms: number) {
  return api.call('stats.show', { query: { window_ms } }).then(
    ({ total, unreported }) => ({ total, unreported }),
    () => null,
  )
}
