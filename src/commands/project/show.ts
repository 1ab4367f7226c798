import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatProjectDetails } from '../../cli/format/projects.ts'

export default class ProjectShow extends ShoalCommand {
  static override summary = 'Show a project with its use and everything that belongs to it'
  static override examples = ['<%= config.bin %> project show lab']
  static override args = { name: Args.string({ required: true, description: 'project name' }) }

  async run(): Promise<void> {
    const { args: params, flags } = await this.parse(ProjectShow)
    const api = this.client(flags)
    const project = await api.call('project.show', { params })
    const contents = await api.call('project.contents', { params })
    this.print(flags.json, { ...project, contents }, () => formatProjectDetails(project, contents))
  }
}
