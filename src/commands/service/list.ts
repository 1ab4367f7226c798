import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { serviceColumns } from '../../cli/format/shares.ts'

export default class ServiceList extends ShoalCommand {
  static override summary = 'List the services'
  static override examples = ['<%= config.bin %> service list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(ServiceList)
    const services = await this.client(flags).call('service.list')
    const options = this.listOptions(flags)
    this.print(false, services, () =>
      renderList(services, serviceColumns, one => one.name, options),
    )
  }
}
