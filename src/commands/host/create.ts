import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatHost } from '../../cli/format/iscsi.ts'
import { hostFlags, hostSettings } from '../../cli/parse/iscsi-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class HostCreate extends ShoalCommand {
  static override summary = 'Add a host that may use iSCSI exports'
  static override description =
    'A host is a machine with one or more initiator names. It can use only the exports that list ' +
    'it. Any machine can claim any initiator name, so use --chap or --network unless the storage ' +
    "network is trusted. The CHAP user is the host's name, and the secrets are printed only once."
  static override examples = [
    '<%= config.bin %> host create esx1 --initiator iqn.1998-01.com.vmware:esx1 --chap',
    '<%= config.bin %> host create db1 --initiator iqn.2004-10.com.example:db1 --network 10.0.0.0/24',
  ]
  static override args = { name: Args.string({ required: true, description: 'host name' }) }
  static override flags = hostFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(HostCreate)
    if (!flags.initiator) {
      throw new ShoalError('usage', '--initiator is required', {
        next: "on Linux, the host's name is in /etc/iscsi/initiatorname.iscsi",
      })
    }
    const body = { name: args.name, initiators: flags.initiator, ...(await hostSettings(flags)) }
    const host = await this.client(flags).call('host.create', { body })
    this.print(flags.json, host, () => formatHost(host, host.credentials))
    if (flags.json) return
    if (host.credentials) this.note('the secrets are not shown again')
    this.note(`next: shoal export create VOLUME --iscsi --host ${host.name}`)
  }
}
