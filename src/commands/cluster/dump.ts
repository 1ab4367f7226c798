import { ShoalCommand } from '../../cli/base-command.ts'

export default class ClusterDump extends ShoalCommand {
  static override summary = 'Print the configuration of the cluster as a file'
  static override description =
    'The output is a file for shoal apply, which finds nothing to change in it. It has no ' +
    'secrets, so add those before you apply it to another cluster. It is no backup: it holds ' +
    'neither data nor peers and disks.'
  static override examples = ['<%= config.bin %> cluster dump > cluster.toml']

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterDump)
    const query = { format: flags.json ? 'json' : 'toml' } as const
    const { file } = await this.client(flags).call('cluster_file.dump', { query })
    this.print(flags.json, flags.json && JSON.parse(file), () => file)
  }
}
