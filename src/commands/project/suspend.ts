import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'

export default class ProjectSuspend extends ShoalCommand {
  static override summary = 'Stop the tokens and the I/O of a project, and keep its data'
  static override description =
    'Its tokens are refused, and reads and writes of its volumes fail until it is resumed. Its ' +
    'schedules, backups and mirrors continue. The command asks first if a volume is in use, ' +
    'because a file system treats those errors like the loss of its disk.'
  static override examples = ['<%= config.bin %> project suspend lab']
  static override args = { name: Args.string({ required: true, description: 'project name' }) }
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args: params, flags } = await this.parse(ProjectSuspend)
    const api = this.client(flags)
    const { name, suspended } = await api.call('project.show', { params })
    const contents = await api.call('project.contents', { params })
    if (!suspended && contents.in_use.length > 0)
      await this.confirmDestructive(`fail the I/O of ${abbreviate(contents.in_use)}`, name, flags)
    const project = await api.call('project.set', { params, body: { suspended: true } })
    this.print(flags.json, { ...project, changed: !suspended }, () => `suspended project ${name}`)
  }
}
