import { Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatDiskCheck } from '../../cli/format/scrub.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { follow } from '../../common/follow.ts'

export default class DiskScrub extends ShoalCommand {
  static override summary = 'Verify and repair all data on a disk of this peer'
  static override description =
    'Reads all data and metadata on the disk and verifies their checksums. Corrupt metadata ' +
    'is rewritten from memory, and corrupt data from another replica. The scrub continues in ' +
    'the background after the command exits.'
  static override examples = ['<%= config.bin %> disk scrub 1 --wait']
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = {
    wait: Flags.boolean({ char: 'w', description: 'wait for the scrub to finish', default: false }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskScrub)
    const api = this.client(flags)
    const params = { id: args.id }
    let check: Reply<'disk.check'> = await api.call('disk.check', { params })
    const query = { id: check.id! }
    const label = flags.json ? null : `disk ${args.id}`
    const read = () => api.call('disk.checked', { params, query })
    if (flags.wait)
      check = await follow(read, now => (now.result ? null : { label, progress: now.running }))
    this.print(flags.json, check, () => formatDiskCheck(args.id, check))
  }
}
