import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { dryRunFlags } from '../../cli/change-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatForecast } from '../../cli/format/placement.ts'
import { parseSize } from '../../common/units.ts'

export default class DiskReplace extends ShoalCommand {
  static override summary = 'Replace a working or a failed disk by a new drive on the same peer'
  static override description =
    'A background task adds the new disk, moves or rebuilds the replicas of the old one, and then ' +
    'removes that. A blank drive at the path of the failed disk takes its place, with the same ID ' +
    'and settings. The task never gives up data, and survives restarts.'
  static override examples = [
    '<%= config.bin %> disk replace 3 /dev/nvme2n1 --dry-run',
    '<%= config.bin %> disk replace 3 /dev/nvme2n1 --confirm 3 --wait',
  ]
  static override args = {
    id: Args.integer({ required: true, description: 'ID of the old disk', min: 1 }),
    path: Args.string({
      required: true,
      description: "absolute path of the new one on the disk's peer",
    }),
  }
  static override flags = {
    ...confirmFlags,
    'dry-run': dryRunFlags['dry-run'],
    size: Flags.string({ description: 'create a file of this size', helpValue: 'SIZE' }),
    log: Flags.string({
      description: "keep the disk's logs and index on this faster block device or file",
      helpValue: 'PATH',
    }),
    wipe: Flags.boolean({ description: 'destroy any existing contents', default: false }),
    wait: Flags.boolean({ description: 'show the progress until the old disk is removed' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskReplace)
    const api = this.client(flags)
    const params = { id: args.id }
    const size = flags.size === undefined ? null : parseSize(flags.size)
    const wanted = { path: args.path, size, log: flags.log, wipe: flags.wipe }
    const plan = await api.call('disk.replace', { params, body: { ...wanted, dry_run: true } })
    if (flags['dry-run']) {
      const text = ['this would:', ...plan.effects].join('\n  ')
      this.print(flags.json, plan, () => `${text}\n\n${formatForecast(plan.forecast)}`)
      return this.note('dry run: nothing was changed')
    }
    const confirm = plan.confirmation ?? undefined
    if (confirm) await this.confirmDestructive(plan.effects.join('; '), confirm, flags)
    const body = { ...wanted, confirm, dry_run: false }
    const started = await api.call('disk.replace', { params, body })
    const note = flags.json ? null : (text: string) => this.note(text)
    const outcome = flags.wait ? await followTask(api, started.task!, note) : undefined
    this.print(flags.json, { ...started, result: outcome?.result }, () =>
      outcome
        ? `replaced disk ${args.id}; the new drive is disk ${outcome.result!.disk}`
        : `replacing disk ${args.id}: shoal task show ${started.task}`,
    )
  }
}
