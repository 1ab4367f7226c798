import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class SnapshotDigest extends ShoalCommand {
  /** `shoal snapshot diff --digest` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Print a digest of the content of a snapshot'
  static override description =
    'Two snapshots have the same digest if they read the same, in any cluster and under any ' +
    'policy. The peer reads all data of the snapshot. Zeros are skipped, so a copy in a larger ' +
    'volume has the digest of its source. With --raw, the digest is the SHA-256 of the whole ' +
    'image, which takes longer for a volume that is mostly empty.'
  static override examples = [
    '<%= config.bin %> snapshot digest db0@monday',
    '<%= config.bin %> snapshot digest db0@monday --raw',
  ]
  static override args = {
    snapshot: Args.string({ required: true, description: 'snapshot to read, as VOLUME@NAME' }),
  }
  static override flags = {
    raw: Flags.boolean({ description: 'print what sha256sum prints for the raw image' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(SnapshotDigest)
    const input = { params: { name: args.snapshot }, query: { raw: flags.raw === true } }
    const result = await this.client(flags).call('snapshot.digest', input)
    this.print(flags.json, result, () => `${result.digest}  ${result.name}`)
  }
}
