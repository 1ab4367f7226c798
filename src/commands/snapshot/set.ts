import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatTime } from '../../cli/format/snapshots.ts'
import { parseKeep } from '../../cli/parse/snapshot-flags.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

export default class SnapshotSet extends ShoalCommand {
  static override summary = 'Change the expiry of snapshots, lock them, or rename one'
  static override description =
    'Both times count from now, and several snapshots change all or none. With --keep, a snapshot ' +
    'leaves the schedule that has taken it. A lock can be extended, but never shortened, and a ' +
    'locked snapshot expires only after its lock has ended.\n\n' +
    'A renamed snapshot leaves its schedule too, and keeps its clones. A snapshot that is locked, ' +
    'attached or exported cannot be renamed.'
  static override examples = [
    '<%= config.bin %> snapshot set db0@before-upgrade --keep 30d',
    '<%= config.bin %> snapshot set data@nightly wal@nightly --keep none --lock-for 90d',
    '<%= config.bin %> snapshot set db0@monday --name before-upgrade',
  ]
  static override strict = false
  static override args = {
    snapshot: Args.string({ required: true, description: 'VOLUME@NAME; may be repeated' }),
  }
  static override flags = {
    name: Flags.string({
      description: 'give the snapshot this name after the @',
      helpValue: 'NAME',
      exclusive: ['keep', 'lock-for'],
    }),
    keep: Flags.string({
      description: 'delete the snapshots automatically after this time, or none',
      helpValue: 'DURATION',
    }),
    'lock-for': Flags.string({
      description: 'forbid deleting the snapshots or their volumes for this time, with no override',
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(SnapshotSet)
    this.reportChange()
    if (flags.name !== undefined) {
      if (argv.length > 1) throw new ShoalError('usage', '--name renames only one snapshot')
      const input = { params: { name: args.snapshot }, body: { name: flags.name } }
      const renamed = await this.client(flags).call('snapshot.rename', input)
      return this.print(flags.json, [renamed], () => `renamed ${args.snapshot} to ${renamed.name}`)
    }
    const lock = flags['lock-for']
    const changed = await this.client(flags).call('snapshot.set', {
      body: {
        snapshots: argv as string[],
        keep_ms: parseKeep(flags.keep),
        lock_ms: lock === undefined ? undefined : parsePositiveDuration(lock),
      },
    })
    const lines = changed.map(({ name, expires_at, locked_until }) => {
      const expiry = expires_at ? `expires at ${formatTime(expires_at)}` : 'has no expiry'
      return `${name} ${expiry}${locked_until ? `, and is locked until ${formatTime(locked_until)}` : ''}`
    })
    this.print(flags.json, changed, () => lines.join('\n'))
  }
}
