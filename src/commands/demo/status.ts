import { DemoCommand } from '../../cli/demo-command.ts'
import { demoStatus } from '../../clients/demo/down.ts'
import { formatDemo } from '../../clients/demo/view.ts'

export default class DemoStatus extends DemoCommand {
  static override summary = 'Show which demo peers are running'
  static override examples = ['<%= config.bin %> demo status --json']

  async run(): Promise<void> {
    const { flags } = await this.parse(DemoStatus)
    const view = await demoStatus(this.demoDir(flags))
    this.print(flags.json, view, () => formatDemo(view))
  }
}
