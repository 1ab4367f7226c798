import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifAbsentFlag } from '../../cli/repeatable.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { parseLabels } from '../../common/labels.ts'

export default class SnapshotCreate extends ShoalCommand {
  static override summary = 'Take snapshots of one or more volumes'
  static override description =
    'A snapshot holds the content of a volume at one instant, and never changes. It copies no ' +
    'data. The volumes may be detached, or in use on any peers. Several snapshots are taken at ' +
    'the same instant, all or none.\n\n' +
    'Without --freeze, a snapshot holds what a power failure would have left. With it, the ' +
    'mounted file systems are flushed first, and their writes wait until the snapshot is taken. ' +
    'In a virtual machine, the QEMU guest agent does that. They are thawed even if this command or the daemon is killed.'
  static override examples = [
    '<%= config.bin %> snapshot create db0@before-upgrade --keep 7d',
    '<%= config.bin %> snapshot create data@nightly wal@nightly --lock-for 30d',
    '<%= config.bin %> snapshot create home@clean --freeze',
  ]
  static override strict = false
  static override args = {
    snapshot: Args.string({ required: true, description: 'VOLUME@NAME; may be repeated' }),
  }
  static override flags = {
    keep: Flags.string({
      description: 'delete the snapshots automatically after this time',
      helpValue: 'DURATION',
    }),
    'lock-for': Flags.string({
      description: 'forbid deleting the snapshots or their volumes for this time, with no override',
      helpValue: 'DURATION',
    }),
    ...ifAbsentFlag,
    label: Flags.string({
      description: 'metadata to store with each snapshot; may be repeated',
      helpValue: 'KEY=VALUE',
      multiple: true,
      multipleNonGreedy: true,
    }),
    force: Flags.boolean({ description: 'disregard the limits on the space of snapshots' }),
    freeze: Flags.boolean({
      description:
        'freeze the file systems meanwhile; they must be on this peer or in one of its guests',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { argv, flags } = await this.parse(SnapshotCreate)
    this.reportChange()
    const toMs = (text?: string) => (text === undefined ? null : parsePositiveDuration(text))
    const created = await this.client(flags).call('snapshot.create', {
      body: {
        snapshots: argv as string[],
        keep_ms: toMs(flags.keep),
        lock_ms: toMs(flags['lock-for']),
        freeze: flags.freeze,
        ...(flags.force && { force: true }),
        labels: parseLabels(flags.label ?? []),
        if_absent: flags['if-absent'],
      },
    })
    this.print(flags.json, created, () => created.map(one => `created ${one.name}`).join('\n'))
  }
}
