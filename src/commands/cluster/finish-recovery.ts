import { Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'

type Review = Reply<'cluster.finish_recovery'>

export default class ClusterFinishRecovery extends ShoalCommand {
  static override summary = 'Finish a cluster recovery, and discard what its state does not know'
  static override description =
    'After shoal cluster recover, the cluster keeps everything that the survivor may have ' +
    'missed: it merges no layers, purges no unknown volume, does not serve volumes whose layers ' +
    'on the disks contradict its state, and leaves peers and disks with newer data unchanged. ' +
    'This command lists those findings and ends that protection. Run it when no further peer ' +
    'will return.\n\n' +
    'To keep a newer state instead, run shoal cluster recover on the peer that has it.\n\n' +
    'The disks do not show a missed resize. Check the sizes in shoal volume list and repeat it ' +
    'first, because a merge discards the blocks beyond the known size.'
  static override examples = [
    '<%= config.bin %> cluster finish-recovery --dry-run',
    '<%= config.bin %> cluster finish-recovery --confirm prod',
  ]
  static override flags = {
    ...confirmFlags,
    'dry-run': Flags.boolean({ description: 'only list the findings' }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterFinishRecovery)
    const api = this.client(flags)
    const review = await api.call('cluster.finish_recovery', { body: { accept: null } })
    if (!review.is_open) return this.print(flags.json, review, () => 'no recovery is unfinished')
    if (flags['dry-run']) return this.print(flags.json, review, () => formatReview(review))
    this.note(formatReview(review))
    const { name } = await api.call('cluster.show')
    await this.confirmDestructive('discard what the recovered state does not know', name, flags)
    const done = await api.call('cluster.finish_recovery', { body: { accept: review.findings } })
    this.print(flags.json, done, () => 'finished the recovery')
  }
}

function formatReview({ newer, changed, unknown, withheld, absent }: Review): string {
  const listed = (what: string, items: readonly (string | number)[]) =>
    items.length > 0 ? [`${what}: ${items.join(', ')}`] : []
  const lines = [
    ...newer.map(
      ({ peer, time_ms }) =>
        `the newer state of ${peer} (last change ${new Date(time_ms).toISOString()}) and its newer writes will be discarded`,
    ),
    ...listed(
      'volumes that may hold older data or a mixture, or fail to read, and need a check',
      changed,
    ),
    ...listed('unknown volumes that will be purged, by ID', unknown),
    ...listed('disks whose newer writes will be overwritten', withheld),
    ...listed('peers that are down, and whose newer data will be discarded if they return', absent),
  ]
  return lines.join('\n') || 'the disks and peers have shown nothing that the state has missed'
}
