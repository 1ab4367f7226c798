import { Args } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { ifExistsFlag } from '../../../cli/repeatable.ts'

export default class AlertTargetRemove extends ShoalCommand {
  static override summary = 'Stop sending alerts to a target'
  static override description = 'The messages that it has yet to receive are dropped.'
  static override examples = ['<%= config.bin %> alert target remove ops']
  static override args = { name: Args.string({ required: true, description: 'target name' }) }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(AlertTargetRemove)
    const { name } = args
    await this.client(flags).call('alert.remove_target', { params: { name } })
    this.print(flags.json, { removed: name, changed: true }, () => `removed alert target ${name}`)
  }
}
