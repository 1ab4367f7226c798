import { ShoalCommand } from '../../cli/base-command.ts'

export default class ClusterUpgrade extends ShoalCommand {
  static override summary = 'Enable the features of a new version in the cluster'
  static override description =
    'Raises the cluster level. Run it after upgrading every peer; if a peer is down or runs an ' +
    'older version, the command names it and changes nothing. The upgrade cannot be undone, ' +
    'and peers with an older version can no longer participate.'
  static override examples = ['<%= config.bin %> cluster upgrade']

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterUpgrade)
    const raised = await this.client(flags).call('cluster.upgrade')
    const { was, level } = raised
    this.print(flags.json, raised, () =>
      level > was
        ? `raised the cluster level from ${was} to ${level}`
        : `nothing to do: level ${level} is the highest that this peer supports`,
    )
  }
}
