import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class ProjectDelete extends ShoalCommand {
  static override summary = 'Delete a project, and keep its volumes'
  static override description = 'The command is refused while the project has a valid token.'
  static override examples = ['<%= config.bin %> project delete lab']
  static override args = { name: Args.string({ required: true, description: 'project name' }) }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ProjectDelete)
    await this.client(flags).call('project.delete', { params: args })
    const { name } = args
    this.print(flags.json, { deleted: name, changed: true }, () => `deleted project ${name}`)
  }
}
