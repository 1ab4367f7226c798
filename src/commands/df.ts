import { listFlags, ShoalCommand } from '../cli/base-command.ts'
import { formatCapacity } from '../cli/format/capacity.ts'

export default class Df extends ShoalCommand {
  static override summary = 'Show the used and available space of policies, projects and disks'
  static override description =
    'The sizes of a policy are those that clients see, without redundancy. AVAIL is what can be ' +
    'written until the disk under LIMITED BY is full. Policies that share disks draw on the same ' +
    'space, so their figures do not add up. Disks that are down are not counted.\n\n' +
    'ON DISKS is the real space that the data takes, with all replicas or parity. Under erasure ' +
    'coding, USED includes the excess parity of rows that are only partly written.\n\n' +
    'If any data is compressed, LOGICAL is what USED would be without compression.\n\n' +
    'PEER LOSS shows whether the replicas of any one peer could be rebuilt on the others.\n\n' +
    'The USE of a disk refers to its data capacity, which excludes the logs and the reserve of ' +
    'its store. Shoal warns at 80 %, background data movement stops at 90 %, and writes of new ' +
    'blocks fail at 100 %.'
  static override examples = ['<%= config.bin %> df', '<%= config.bin %> df --json']
  static override flags = { parsable: listFlags.parsable }

  async run(): Promise<void> {
    const { flags } = await this.parse(Df)
    const capacity = await this.client(flags).call('capacity.show')
    this.print(flags.json, capacity, () => formatCapacity(capacity, flags.parsable === true))
  }
}
