import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { defaults } from '../../common/defaults.ts'

export default class ClusterInit extends ShoalCommand {
  static override summary = 'Create a cluster with this peer as its first member'
  static override description =
    'This peer is the only voter until the cluster has three peers. A cluster has three ' +
    'voters with 3 or 4 peers, and five with 5 or more.'
  static override examples = ['<%= config.bin %> cluster init --name prod']
  static override flags = {
    name: Flags.string({
      description: 'cluster name',
      default: defaults.clusterName,
      helpValue: 'NAME',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterInit)
    const created = await this.client(flags).call('cluster.init', { body: { name: flags.name } })
    this.print(flags.json, created, () => `created cluster ${flags.name} with peer ${created.peer}`)
    if (created.warning) this.note(`warning: ${created.warning}`)
    this.note((await this.client(flags).call('cluster.show')).safety)
    this.note('next: add a disk (shoal disk add DEV) and invite other peers (shoal cluster token)')
  }
}
