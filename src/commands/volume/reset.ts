import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { atFlag, parseAt } from '../../cli/parse/snapshot-flags.ts'

type Result = Reply<'volume.reset'>

export default class VolumeReset extends ShoalCommand {
  static override summary = 'Return clones to a snapshot of their source'
  static override description =
    'Each clone gets the newest snapshot of the volume from which it was made, unless you choose ' +
    'another. It keeps its name, labels, settings and expiry. Everything that was written to it is ' +
    'lost, and so are its own snapshots. Several clones are reset all or none, and sources that ' +
    'were captured together get snapshots of the same instant.\n\n' +
    'A service that runs a unit or a virtual machine on a clone is restarted. A clone that is in ' +
    'use otherwise is refused, and so is one that is protected, mirrored or has clones itself.'
  static override examples = [
    '<%= config.bin %> volume reset dev-anna --confirm dev-anna',
    '<%= config.bin %> volume reset test-data test-wal --to before-upgrade',
    '<%= config.bin %> volume reset staging --at yesterday',
  ]
  static override strict = false
  static override args = {
    name: Args.string({ required: true, description: 'name of the clone; may be repeated' }),
  }
  static override flags = {
    ...confirmFlags,
    to: Flags.string({
      description: 'use the snapshot of the source that has this name after the @',
      helpValue: 'NAME',
      exclusive: ['at'],
    }),
    at: atFlag,
    'delete-snapshots': Flags.boolean({
      description: 'also delete the snapshots of the clones that were taken by hand',
      default: false,
    }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'show what would happen, and change nothing',
    }),
  }

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(VolumeReset)
    const api = this.client(flags)
    const volumes = argv as string[]
    const choice = { snapshot: flags.to, at_ms: parseAt(flags.at) }
    const reset = (dry_run: boolean) =>
      api.call('volume.reset', {
        body: { volumes, ...choice, delete_snapshots: flags['delete-snapshots'], dry_run },
      })
    const plan = await reset(true)
    if (flags['dry-run']) {
      this.print(flags.json, plan, () => describeResets(plan, 'would reset'))
      this.note(`this would ${describeLosses(plan)}`)
      return this.note('dry run: nothing was changed')
    }
    await this.confirmDestructive(describeLosses(plan), args.name, flags, volumes)
    const result = await reset(false)
    if (result.task) await followTask(api, result.task, flags.json ? null : text => this.note(text))
    this.print(flags.json, { ...result, changed: true }, () => describeResets(result, 'reset'))
  }
}

function describeResets({ volumes }: Result, verb: string): string {
  return volumes.map(one => `${verb} ${one.name} to ${one.snapshot ?? 'its origin'}`).join('\n')
}

/** Says what a reset costs, in words that follow "This will". */
function describeLosses({ volumes, services }: Result): string {
  const snapshots = volumes.flatMap(one => one.deleted_snapshots.map(name => `${one.name}@${name}`))
  const names = volumes.map(one => one.name)
  return [
    `permanently discard all changes of ${abbreviate(names, 10)}`,
    ...(snapshots.length > 0 ? [`delete ${abbreviate(snapshots, 10)}`] : []),
    ...(services.length > 0 ? [`restart service ${abbreviate(services)}`] : []),
  ].join(', and ')
}
