import { isatty } from 'node:tty'
import { Args, Flags } from '@oclif/core'
import { ComparingCommand, rangeFlags } from '../../cli/comparing-command.ts'
import { renderJson } from '../../cli/format/output.ts'
import { decryptFlag } from '../../cli/parse/encryption-flags.ts'
import { formatTransfer, parseBase, sendStream, streamFormats } from '../../cli/transfer.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSnapshotName } from '../../common/names.ts'

export default class SnapshotSend extends ComparingCommand {
  static override summary = 'Write a snapshot, or its changes, to standard output'
  static override description =
    'A full stream holds all data of the snapshot, including what a clone inherits. An ' +
    'incremental stream holds only the blocks that changed since an earlier snapshot. A stream ' +
    'carries checksums and the identities of its snapshots, so it cannot be applied to the ' +
    'wrong base. With --format rbd it has neither, and Ceph can import it. With ' +
    '--format raw the output is a disk image, which is sparse in a file. With an https ' +
    'server, the command runs on any machine. Its summary goes to standard error, also with --json.\n\n' +
    'With --ranges, it lists what an incremental stream would hold. A range has the type "data" if ' +
    'it was written, and "zero" if it was discarded or zeroed. The list comes from the index, with a ' +
    'granularity of 4 KiB, and may include blocks that were rewritten with the same content.\n\n' +
    'With --digest, the peer reads all data of the snapshot. Two snapshots have the same digest if ' +
    'they read the same, in any cluster and under any policy. Zeros are skipped, so a copy in a ' +
    'larger volume has the digest of its source. With --format raw, the digest is what sha256sum ' +
    'prints for the image, which is slower if that is sparse.'
  static override examples = [
    '<%= config.bin %> snapshot send db0@monday > db0-monday.diff',
    '<%= config.bin %> snapshot send db0@tuesday --from monday > db0-tuesday.diff',
    '<%= config.bin %> snapshot send db0@monday --format raw > db0.img',
    '<%= config.bin %> snapshot send db0@monday --format rbd | rbd import-diff - rbd/db0',
    '<%= config.bin %> snapshot send db0@tuesday --from monday --ranges',
    '<%= config.bin %> snapshot send db0@monday --digest',
  ]
  static override args = {
    snapshot: Args.string({ required: true, description: 'snapshot to send, as VOLUME@NAME' }),
  }
  static override flags = {
    decrypt: decryptFlag,
    from: Flags.string({
      description: 'send only the changes since this earlier snapshot',
      helpValue: 'NAME',
    }),
    format: Flags.option({
      description: 'format of the stream; rbd is that of "rbd export-diff", and raw a disk image',
      options: streamFormats,
      default: 'shoal',
    })(),
    ranges: Flags.boolean({
      description: 'list the changed ranges instead of sending them',
      dependsOn: ['from'],
    }),
    ...rangeFlags,
    digest: Flags.boolean({
      description: 'print a digest of the content instead of sending it',
      exclusive: ['from'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotSend)
    const { volume, snapshot: to } = parseSnapshotName(args.snapshot)
    const from = flags.from === undefined ? null : parseBase(volume, flags.from)
    const api = this.client(flags)
    if (flags.digest) return this.printDigest(api, args.snapshot, flags.format === 'raw', flags)
    if (flags.ranges) return this.printRanges(api, { volume, from: from!, to }, flags)
    if (from !== null && flags.format === 'raw')
      throw new ShoalError('usage', 'a raw image cannot be incremental', { next: 'omit --from' })
    if (isatty(1)) {
      throw new ShoalError('usage', 'a stream is binary, and is not written to a terminal', {
        next: 'redirect standard output to a file or a pipe',
      })
    }
    const result = await sendStream(
      api,
      { volume, from, to, decrypt: flags.decrypt },
      flags.format,
      !flags.json,
    )
    this.note(flags.json ? renderJson(result) : `sent ${formatTransfer(result)}`)
  }
}
