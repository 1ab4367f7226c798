import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class AlertTest extends ShoalCommand {
  static override summary = 'Send a test message to an alert target'
  static override description =
    'The message is sent by the peer that runs the command. Any peer may have to send an alert, ' +
    'so repeat the test with --peer if their networks differ.'
  static override examples = [
    '<%= config.bin %> alert test ops',
    '<%= config.bin %> alert test ops --peer p2',
  ]
  static override args = { name: Args.string({ required: true, description: 'target name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(AlertTest)
    await this.client(flags).call('alert.test', { params: { name: args.name } })
    this.print(flags.json, { delivered: args.name }, () => `${args.name} accepted a test message`)
  }
}
