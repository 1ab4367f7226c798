import { Args, Flags } from '@oclif/core'
import { confirmFlags, jsonFlag, PrintingCommand } from '../../cli/base-command.ts'
import { confirm } from '../../cli/confirm.ts'
import { allow, localCopyOf, planAllowance } from '../../services/failover/workloads/allowing.ts'

export default class ServiceAllow extends PrintingCommand {
  static override summary = 'Prepare this machine to run systemd units as a service'
  static override description =
    'Run it as root on each peer of the future service. It stops the units, renames a mount point ' +
    'that holds files to DIR.local, creates it empty, and adds a line to /etc/shoal/services.allow. ' +
    'If that line exists, it changes nothing.\n\n' +
    'To start the service with those files, copy them from one peer with the flag --copy-from of volume create.'
  static override examples = [
    '<%= config.bin %> service allow postgresql@15-main.service --dir /var/lib/postgresql',
  ]
  static override baseFlags = { json: jsonFlag }
  static override strict = false
  static override args = {
    unit: Args.string({ required: true, description: 'systemd unit; may be repeated' }),
  }
  static override flags = {
    ...confirmFlags,
    dir: Flags.string({
      description: 'mount point of a volume of the service; may be repeated',
      helpValue: 'DIR',
      multiple: true,
      multipleNonGreedy: true,
    }),
  }

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(ServiceAllow)
    const units = [...new Set(argv as string[])]
    const dirs = [...new Set(flags.dir?.map(one => one.replace(/(?<=.)\/+$/, '')))]
    const plan = await planAllowance({ units, dirs })
    const moves = plan.filled.map(dir => `${dir} to ${localCopyOf(dir)}`)
    if (moves.length > 0)
      await confirm(`stop ${units.join(', ')}, and move ${moves.join(', ')}`, args.unit, flags)
    if (!plan.isAllowed) await allow(plan)
    const result = { units, dirs, moved: plan.filled.map(localCopyOf), changed: !plan.isAllowed }
    const lines = [...moves.map(one => `moved ${one}`), `this machine may run ${units.join(', ')}`]
    this.print(flags.json, result, () => lines.join('\n'))
    if (plan.isAllowed) this.note('nothing was changed')
  }
}
