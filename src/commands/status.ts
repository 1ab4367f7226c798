import { Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { formatStatus } from '../cli/format/status.ts'
import { exitCode } from '../common/exit-code.ts'

export default class Status extends ShoalCommand {
  static override summary = 'Show cluster health, capacity and running tasks'
  static override examples = ['<%= config.bin %> status', '<%= config.bin %> status --exit-code']
  static override flags = {
    'exit-code': Flags.boolean({
      char: 'x',
      description: 'exit with status 10 unless the cluster is healthy',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(Status)
    const status = await this.client(flags).call('status.show')
    this.print(flags.json, status, () => formatStatus(status))
    if (flags['exit-code'] && status.health !== 'ok') process.exitCode = exitCode.degraded
  }
}
