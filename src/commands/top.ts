import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { formatMinute, formatVerdict } from '../cli/format/past-io.ts'
import { formatTop, type TopOrder, type TopView, topOrders, topViews } from '../cli/format/stats.ts'
import { liveFlags, showLive } from '../cli/live-view.ts'
import { systemClock } from '../common/clock.ts'
import { parsePastTime } from '../common/past-time.ts'

export default class Top extends ShoalCommand {
  static override summary = 'Show the live or past I/O of volumes, projects, disks or peers'
  static override description =
    'Covers the whole cluster, from any peer. The figures of volumes and peers are the reads (R) ' +
    'and writes (W) of clients, without replication. QUEUE counts the operations that have not ' +
    'completed, also those that wait at a limit. WAITS_FOR names the largest part of the latency: ' +
    'the limit of the volume, the queue of its head, one disk, or all disks alike. The W_BW of a disk and the DISK_BW of a peer count everything that is written to ' +
    'disk, including replicas, logs and rebuilds.\n\n' +
    'On a terminal, the keys v, j, d and p select the table, s changes the order, and q quits. ' +
    'Otherwise, and with --count, the reports follow one another. With --json, each report is one ' +
    'line and contains all tables.\n\n' +
    'With --at, it shows one minute of the last two weeks: the mean rates, the latencies of the ' +
    'slowest 10 s, the volumes that the storage has slowed, and the tasks and events. With --volume, ' +
    'it says whether the storage has slowed that volume in that minute, and why.'
  static override examples = [
    '<%= config.bin %> top',
    '<%= config.bin %> top disk --sort latency',
    '<%= config.bin %> top --count 1 --json',
    '<%= config.bin %> top --at "yesterday 14:10"',
    '<%= config.bin %> top --at "yesterday 14:10" --volume db0',
  ]
  static override args = {
    view: Args.string({
      description: 'table to show',
      options: [...topViews],
      default: 'volume',
    }),
  }
  static override flags = {
    ...liveFlags,
    sort: Flags.string({
      description: 'order of the rows',
      options: [...topOrders],
      default: 'iops',
    }),
    at: Flags.string({
      description:
        'show a recorded minute, such as 14:10, "yesterday 14:10", "2030-01-31 14:10", 20m for that long ago, or now',
      helpValue: 'TIME',
      exclusive: ['count', 'interval'],
    }),
    volume: Flags.string({
      description:
        'say whether the storage has slowed this volume, by default in the newest minute',
      helpValue: 'NAME',
      exclusive: ['count', 'interval'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Top)
    const api = this.client(flags)
    let view = args.view as TopView
    let order = flags.sort as TopOrder
    const { at = 'now', volume } = flags
    if (flags.at !== undefined || volume !== undefined) {
      const at_ms = at === 'now' ? undefined : parsePastTime(at, systemClock.nowMs())
      const minute = await api.call('trend.minute', { query: { at_ms, volume } })
      return this.print(flags.json, minute, () =>
        volume === undefined
          ? formatMinute(minute, view, order)
          : formatVerdict(minute, view, order),
      )
    }
    await showLive(
      {
        fetch: window_ms => api.call('stats.show', { query: { window_ms } }),
        render: stats => formatTop(stats, view, order),
        keyHelp: () => `v volumes  j projects  d disks  p peers  s sort (${order})`,
        onKey: key => {
          view = key === 'j' ? 'project' : (topViews.find(one => one[0] === key) ?? view)
          if (key === 's') order = topOrders[(topOrders.indexOf(order) + 1) % topOrders.length]!
        },
      },
      flags,
    )
  }
}
