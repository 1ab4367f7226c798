import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatTime } from '../../cli/format/snapshots.ts'
import { settingFlags } from '../../cli/parse/setting-flags.ts'
import { atFlag, parseAt, parseKeep } from '../../cli/parse/snapshot-flags.ts'
import { ifAbsentFlag } from '../../cli/repeatable.ts'
import { parseLabels } from '../../common/labels.ts'
import { isSnapshotName } from '../../common/names.ts'
import { parseSettings } from '../../common/settings/table.ts'
import { volumeSettings } from '../../common/settings/volume.ts'
import { parseSize } from '../../common/units.ts'

export default class VolumeClone extends ShoalCommand {
  static override summary = 'Create writable volumes from a snapshot or a volume'
  static override description =
    'A clone is usable at once, and stores only its own changes. It reads all other data from ' +
    'the snapshot, which keeps the policy of its volume, until the clone is flattened. Several ' +
    'clones are created all or none. A volume may be cloned while it is in use: the clone holds ' +
    'what a power failure would have left. The seventh generation of clones is flattened automatically.\n\n' +
    'A clone with --keep is purged after that time, without the recycle bin, but never while it is ' +
    'in use. shoal volume reset returns a clone to a newer snapshot of its source.'
  static override examples = [
    '<%= config.bin %> volume clone db0@nightly staging',
    '<%= config.bin %> volume clone image@v2 vm1 vm2 vm3 --policy fast',
    '<%= config.bin %> volume clone db0 db1 --size 200GiB',
    '<%= config.bin %> volume clone db0 test0 --at 6h --keep 3d',
  ]
  static override args = {
    snapshot: Args.string({ required: true, description: 'VOLUME@NAME, or a volume' }),
    name: Args.string({
      required: true,
      multiple: true,
      description: 'name of the new volume; may be repeated',
    }),
  }
  static override flags = {
    policy: Flags.string({
      description: "policy that protects the clones (default: that of the snapshot's volume)",
      helpValue: 'NAME',
    }),
    at: atFlag,
    keep: Flags.string({
      description: 'purge the clones after this time, unless they are in use',
      helpValue: 'DURATION',
    }),
    size: Flags.string({
      description: 'size of the clones (default: that of the source)',
      helpValue: 'SIZE',
    }),
    encrypt: Flags.boolean({
      description:
        'give the clones a key of their own; inherited data stays as it is until a flatten',
    }),
    ...settingFlags(volumeSettings),
    ...ifAbsentFlag,
    label: Flags.string({
      description: 'metadata to store with each clone; may be repeated',
      helpValue: 'KEY=VALUE',
      multiple: true,
      multipleNonGreedy: true,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeClone)
    this.reportChange()
    const operation = isSnapshotName(args.snapshot) ? 'volume.clone' : 'volume.clone_current'
    const clones = await this.client(flags).call(operation, {
      params: { name: args.snapshot },
      body: {
        names: args.name,
        policy: flags.policy ?? null,
        labels: parseLabels(flags.label ?? []),
        size: flags.size === undefined ? undefined : parseSize(flags.size),
        ...parseSettings(volumeSettings, flags),
        encrypt: flags.encrypt,
        at_ms: parseAt(flags.at),
        keep_ms: parseKeep(flags.keep) ?? undefined,
        if_absent: flags['if-absent'],
      },
    })
    const [first] = clones
    const source = (flags.at && first?.parent?.snapshot) || args.snapshot
    const until = first?.expires_at ? `, until ${formatTime(first.expires_at)}` : ''
    this.print(flags.json, clones, () =>
      clones.map(one => `created ${one.name} from ${source}${until}`).join('\n'),
    )
    if (first?.parent?.unencrypted) {
      this.note(
        'warning: only new data is encrypted; to encrypt a copy of the inherited data: ' +
          `shoal volume flatten ${first.name}`,
      )
    }
    if (!first?.parent?.weaker_policy) return
    this.note(
      `warning: the inherited data stays in policy ${first.parent.weaker_policy}, which survives ` +
        `fewer failures than ${first.policy}; to copy it: shoal volume flatten ${first.name}`,
    )
  }
}
