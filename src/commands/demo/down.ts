import { Flags } from '@oclif/core'
import { DemoCommand } from '../../cli/demo-command.ts'
import { demoDown } from '../../clients/demo/down.ts'

export default class DemoDown extends DemoCommand {
  static override summary = 'Stop the demo cluster and delete its data'
  static override examples = ['<%= config.bin %> demo down', '<%= config.bin %> demo down --keep']
  static override flags = {
    keep: Flags.boolean({
      description: 'keep the demo directory, so that demo up can resume it',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(DemoDown)
    const dir = this.demoDir(flags)
    await demoDown(dir, flags.keep)
    this.print(flags.json, { dir, kept: flags.keep }, () => `stopped the demo in ${dir}`)
  }
}
