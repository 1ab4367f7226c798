import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { projectColumns } from '../../cli/format/projects.ts'

export default class ProjectList extends ShoalCommand {
  static override summary = 'List the projects with their use and their limits'
  static override description =
    'All figures include the recycle bin. USED has no redundancy, includes the snapshots, and ' +
    'can be some minutes old. A dash stands for no limit, or for a figure that has not been ' +
    'measured yet.'
  static override examples = ['<%= config.bin %> project list -o wide']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(ProjectList)
    const projects = await this.client(flags).call('project.list')
    const options = this.listOptions(flags)
    const columns = projectColumns(options.isExact)
    this.print(false, projects, () => renderList(projects, columns, one => one.name, options))
  }
}
