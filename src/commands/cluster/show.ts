import { ShoalCommand } from '../../cli/base-command.ts'
import { networkFields } from '../../cli/format/networks.ts'
import { renderFields } from '../../cli/format/output.ts'
import { scrubSettingFields } from '../../cli/format/scrub.ts'
import { formatDuration } from '../../common/duration.ts'

export default class ClusterShow extends ShoalCommand {
  static override summary = 'Show the leader, voters and fault tolerance of the cluster'
  static override examples = ['<%= config.bin %> cluster show']

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterShow)
    const cluster = await this.client(flags).call('cluster.show')
    this.print(flags.json, cluster, () =>
      renderFields([
        ['name', cluster.name],
        ['id', cluster.id],
        ['leader', cluster.leader ?? 'none'],
        ['voters', cluster.voters.join(', ')],
        ['voters down', cluster.voters_down.join(', ') || 'none'],
        ['peers', String(cluster.peers)],
        ['disks', String(cluster.disks)],
        ['map epoch', String(cluster.map_epoch)],
        ['incarnation', String(cluster.incarnation)],
        ['level', String(cluster.level)],
        ['rebuild after', formatDuration(cluster.rebuild_after_ms)],
        ['replace voter after', formatDuration(cluster.replace_voter_after_ms)],
        ['volume retention', formatDuration(cluster.volume_retention_ms)],
        ['longest lock', formatDuration(cluster.longest_lock_ms)],
        ...networkFields(cluster.networks),
        ['preferred zone', cluster.preferred_zone ?? 'none'],
        ...scrubSettingFields(cluster),
        ['safety', cluster.safety],
      ]),
    )
  }
}
