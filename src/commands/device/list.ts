import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { deviceColumns } from '../../cli/format/resources.ts'

export default class DeviceList extends ShoalCommand {
  static override summary = 'List the devices and exports that this peer serves'
  static override examples = ['<%= config.bin %> device list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(DeviceList)
    const devices = await this.client(flags).call('device.list')
    const options = this.listOptions(flags)
    const columns = deviceColumns(flags.parsable)
    this.print(false, devices, () => renderList(devices, columns, one => one.device, options))
  }
}
