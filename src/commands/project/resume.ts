import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class ProjectResume extends ShoalCommand {
  static override summary = 'End the suspension of a project'
  static override description = 'Its tokens, attachments and exports work again at once.'
  static override examples = ['<%= config.bin %> project resume lab']
  static override args = { name: Args.string({ required: true, description: 'project name' }) }

  async run(): Promise<void> {
    const { args: params, flags } = await this.parse(ProjectResume)
    const api = this.client(flags)
    const { name, suspended: changed } = await api.call('project.show', { params })
    const project = await api.call('project.set', { params, body: { suspended: false } })
    this.print(flags.json, { ...project, changed }, () => `resumed project ${name}`)
  }
}
