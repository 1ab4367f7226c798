import { isatty } from 'node:tty'
import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { encryptFlag } from '../../cli/parse/encryption-flags.ts'
import { formatTransfer, parseBase, receiveStream, type StreamHeader } from '../../cli/transfer.ts'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { isName, isSnapshotName, parseSnapshotName } from '../../common/names.ts'

export default class SnapshotReceive extends ShoalCommand {
  static override summary = 'Create a snapshot from a stream on standard input'
  static override description =
    'The stream comes from "shoal snapshot send" or "rbd export-diff". A full stream creates ' +
    'the volume. An incremental stream needs a detached volume that has not changed since the ' +
    "base snapshot, and grows it if necessary. The base is found by its identity, or in Ceph's " +
    'format by its name alone. The end snapshot is created only when the stream is complete. ' +
    'After a failure or an interruption, the volume is rolled back to the base, or deleted if ' +
    'the stream created it. The stream may be compressed with zstd. With an https server, the ' +
    'command runs on any machine.'
  static override examples = [
    '<%= config.bin %> snapshot receive db0 < db0-monday.diff',
    '<%= config.bin %> snapshot receive db0@imported --policy fast < image.diff',
  ]
  static override args = {
    volume: Args.string({
      required: true,
      description: 'target volume, or VOLUME@NAME to choose the name of the end snapshot',
    }),
  }
  static override flags = {
    encrypt: encryptFlag,
    from: Flags.string({
      description: 'name of the base here, if it differs from that in an rbd stream',
      helpValue: 'NAME',
    }),
    policy: Flags.string({
      description: 'policy of a new volume (default: the policy named default)',
      helpValue: 'NAME',
    }),
    'block-size': Flags.string({
      description:
        'logical block size of a new volume, in bytes (default: that of the source, or 512 for an rbd stream)',
      options: ['512', '4096'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotReceive)
    const { volume, snapshot } = isSnapshotName(args.volume)
      ? parseSnapshotName(args.volume)
      : { volume: args.volume, snapshot: undefined }
    const base = flags.from === undefined ? undefined : parseBase(volume, flags.from)
    if (isatty(0)) {
      throw new ShoalError('usage', 'a stream is binary, and is not read from a terminal', {
        next: 'redirect standard input from a file or a pipe',
      })
    }
    const result = await receiveStream(
      this.client(flags),
      header => ({
        volume,
        from: chooseBase(header, base),
        to: snapshot ?? checkStreamName(header.to, 'end', `name it: ${volume}@NAME`),
        identities: header.origin
          ? { from: header.origin.from ?? null, to: header.origin.to }
          : null,
        size: header.size,
        policy: flags.policy ?? null,
        encrypt: flags.encrypt,
        block_size:
          Number(flags['block-size'] ?? header.origin?.blockSize ?? defaults.blockSize) === 4096
            ? 4096
            : 512,
      }),
      !flags.json,
    )
    this.print(flags.json, result, () => `received ${formatTransfer(result)}`)
    if (result.format === 'shoal' || result.from === null || flags.json) return
    this.note(
      'warning: an rbd stream identifies its base only by name; to compare the result with its ' +
        `source: shoal snapshot send ${volume}@${result.to} --digest --format raw`,
    )
  }
}

function chooseBase(
  { from: inStream, origin }: StreamHeader,
  chosen: string | undefined,
): string | null {
  if (origin?.from !== undefined && chosen !== undefined) {
    throw new ShoalError('usage', 'this stream finds its base by identity, under any name', {
      next: 'omit --from',
    })
  }
  if (inStream !== undefined)
    return chosen ?? checkStreamName(inStream, 'base', 'give its name here with --from NAME')
  if (chosen === undefined) return null
  throw new ShoalError('usage', 'this is a full stream, which has no base', { next: 'omit --from' })
}

/**
 * Returns a snapshot name from a stream if it is valid. Ceph allows streams without an end
 * snapshot, and names that Shoal does not.
 */
function checkStreamName(name: string | undefined, which: string, next: string): string {
  if (name !== undefined && isName(name)) return name
  const message =
    name === undefined
      ? `the stream does not name its ${which} snapshot`
      : `the stream's ${which} snapshot ${JSON.stringify(name)} has a name that Shoal does not allow`
  throw new ShoalError('usage', message, { next })
}
