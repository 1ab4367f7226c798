import { Args, Flags } from '@oclif/core'
import { ComparingCommand, rangeFlags } from '../../cli/comparing-command.ts'
import { parseBase } from '../../cli/transfer.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSnapshotName } from '../../common/names.ts'

export default class SnapshotDiff extends ComparingCommand {
  static override hidden = true
  static override summary = 'Compare snapshots by their changed ranges, or by a digest'
  static override description =
    'The flags --ranges and --digest of shoal snapshot send do the same.'
  static override examples = [
    '<%= config.bin %> snapshot diff db0@monday db0@tuesday',
    '<%= config.bin %> snapshot diff db0@monday --digest',
  ]
  static override args = {
    from: Args.string({ required: true, description: 'earlier snapshot, as VOLUME@NAME' }),
    to: Args.string({ description: 'later snapshot of the same volume' }),
  }
  static override flags = {
    ...rangeFlags,
    digest: Flags.boolean({ description: 'print a digest of the content of one snapshot' }),
    raw: Flags.boolean({
      description:
        'print what sha256sum prints for the raw image, which is slower if that is sparse',
      dependsOn: ['digest'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotDiff)
    if (Boolean(flags.digest) === (args.to !== undefined))
      throw new ShoalError('usage', 'name either two snapshots, or one and --digest', {
        next: 'shoal snapshot diff VOLUME@EARLIER VOLUME@LATER',
      })
    const api = this.client(flags)
    if (args.to === undefined) return this.printDigest(api, args.from, flags.raw === true, flags)
    const { volume, snapshot: from } = parseSnapshotName(args.from)
    await this.printRanges(api, { volume, from, to: parseBase(volume, args.to) }, flags)
  }
}
