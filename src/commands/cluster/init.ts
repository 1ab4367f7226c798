import { Flags } from '@oclif/core'
import {
  addFirstDisks,
  checkFirstDisks,
  firstDiskFlags,
  stepAfterDisk,
} from '../../cli/add-disks.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { defaults } from '../../common/defaults.ts'

export default class ClusterInit extends ShoalCommand {
  static override summary = 'Create a cluster with this peer as its first member'
  static override description =
    'This peer is the only voter until the cluster has three peers. A cluster has three ' +
    'voters with 3 or 4 peers, and five with 5 or more.\n\n' +
    'With the first disk, the cluster creates the policy "default". It keeps one replica on each ' +
    'peer with disks, up to three, until you choose a redundancy with `shoal policy set`.'
  static override examples = ['<%= config.bin %> cluster init --name prod --disk /dev/nvme1n1']
  static override flags = {
    ...firstDiskFlags,
    name: Flags.string({
      description: 'cluster name',
      default: defaults.clusterName,
      helpValue: 'NAME',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterInit)
    const api = this.client(flags)
    const wanted = await checkFirstDisks(api, flags)
    const created = await api.call('cluster.init', { body: { name: flags.name } })
    if (!flags.json) this.log(`created cluster ${flags.name} with peer ${created.peer}`)
    if (created.warning) this.note(`warning: ${created.warning}`)
    const disks = await addFirstDisks(api, wanted, text => this.note(text))
    this.print(flags.json, { ...created, disks }, () => '')
    this.note((await api.call('cluster.show')).safety)
    const first = disks.length > 0 ? await stepAfterDisk(api) : 'add a disk: shoal disk add DEV'
    this.note(`next: ${first}; to invite other peers: shoal cluster token`)
  }
}
