import { jsonFlag, PrintingCommand } from '../../cli/base-command.ts'
import { formatListing } from '../../cli/format/rescue.ts'
import { diskArgs, listDisks, rescueFlags, rescueInput } from '../../cli/rescue.ts'

export default class RescueList extends PrintingCommand {
  static override summary = 'List the volumes and snapshots on the disks of a stopped cluster'
  static override description =
    'Needs no daemon and no peer directory, and never writes to a disk. It shows what became of ' +
    'each path, which disks are absent, and how much of each volume the disks can supply. Paths ' +
    'that are in use or hold something else are ignored.\n\n' +
    'No block is read, so corrupt blocks are found only by shoal rescue extract.'
  static override examples = [
    '<%= config.bin %> rescue list /dev/sdb /dev/sdc /mnt/images/p2-sdb.img',
    '<%= config.bin %> rescue list /dev/sd? --recovery-file shoal.key',
  ]
  static override strict = false
  static override args = diskArgs
  static override baseFlags = { json: jsonFlag }
  static override flags = rescueFlags

  async run(): Promise<void> {
    const { argv, flags } = await this.parse(RescueList)
    const listing = await listDisks(await rescueInput(argv, flags))
    this.print(flags.json, listing, () => formatListing(listing))
  }
}
