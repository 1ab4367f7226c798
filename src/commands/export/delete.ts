import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { idArg } from '../../cli/parse/id-arg.ts'

export default class ExportDelete extends ShoalCommand {
  static override summary = 'Delete an export on this peer'
  static override examples = ['<%= config.bin %> export delete 1']
  static override args = {
    id: idArg('export', 'shoal export list'),
  }
  static override flags = {
    force: Flags.boolean({ description: 'delete the export even if clients are connected' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportDelete)
    const query = flags.force ? { force: true } : {}
    await this.client(flags).call('export.delete', { params: { id: args.id }, query })
    this.print(flags.json, { deleted: args.id }, () => `deleted export ${args.id}`)
  }
}
