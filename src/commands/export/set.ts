import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatTarget } from '../../cli/format/iscsi.ts'
import { formatNbdPaths } from '../../cli/format/nbd.ts'
import { formatNvmeExport } from '../../cli/format/shares.ts'
import { isNvmeExport, setNvmeExport } from '../../cli/nvme-exports.ts'
import { accessFlags, hasNbdExport, listFlag } from '../../cli/parse/iscsi-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ExportSet extends ShoalCommand {
  static override summary = 'Change the hosts or gateways of an export'
  static override description =
    'Hosts and gateways that are not named keep their settings. A host that loses its access ' +
    'cannot write any more when the command returns. Hosts find a new gateway at their next ' +
    'discovery.\n\n' +
    'A disabled export keeps its settings and reservations, and detaches the volume, for example ' +
    'for a rollback. A cluster recovery disables all iSCSI exports. Of an NBD export with ' +
    'TLS, only the hosts can be changed.'
  static override examples = [
    '<%= config.bin %> export set vm0 --host esx2 --remove-host esx1',
    '<%= config.bin %> export set vm0 --add-peer p4 --remove-peer p1',
  ]
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    ...accessFlags,
    'remove-host': listFlag('host that loses its access', 'NAME'),
    'add-peer': listFlag('peer that becomes a gateway', 'NAME'),
    'remove-peer': listFlag('peer that stops being a gateway', 'NAME'),
    'serve-on': Flags.string({
      description: 'move an NVMe export to this standby',
      helpValue: 'PEER',
    }),
    enable: Flags.boolean({ description: 'serve the export again', exclusive: ['disable'] }),
    disable: Flags.boolean({ description: 'stop serving the export' }),
    'reuse-name': Flags.boolean({
      description:
        'enable it or admit a host, although the hosts may not have logged out and the volume may have changed',
    }),
    force: Flags.boolean({
      description:
        'disable the export even if initiators are logged in, or remove the only working peer of an NVMe export',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportSet)
    this.reportChange()
    const lists = {
      hosts: flags.host ?? [],
      read_only_hosts: flags['read-only-host'] ?? [],
      remove_hosts: flags['remove-host'] ?? [],
      add_peers: flags['add-peer'] ?? [],
      remove_peers: flags['remove-peer'] ?? [],
    }
    const enabled = flags.enable || flags.disable ? flags.enable === true : null
    const serve_on = flags['serve-on'] ?? null
    if (enabled === null && serve_on === null && Object.values(lists).flat().length === 0)
      throw new ShoalError('usage', 'nothing to change', { next: 'shoal export set --help' })
    const { add_peers, remove_peers, ...hosts } = lists
    const isHostsOnly = enabled === null && add_peers.length + remove_peers.length === 0
    if (isHostsOnly && serve_on === null && (await hasNbdExport(this.client(flags), args.name))) {
      const shown = await this.client(flags).call('nbd.set', { params: args, body: hosts })
      return this.print(flags.json, shown, () => formatNbdPaths(shown))
    }
    const body = { ...lists, enabled, force: flags.force === true, reuse_name: flags['reuse-name'] }
    if (serve_on !== null || (await isNvmeExport(this.client(flags), args.name))) {
      const changed = await setNvmeExport(this.client(flags), args.name, { ...body, serve_on })
      return this.print(flags.json, changed, () => formatNvmeExport(changed))
    }
    const target = await this.client(flags).call('iscsi.set', { params: args, body })
    this.print(flags.json, target, () => formatTarget(target))
  }
}
