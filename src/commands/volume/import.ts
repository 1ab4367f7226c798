import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { imageFormats, importImage, inspectImage } from '../../cli/import-image.ts'
import { encryptFlag } from '../../cli/parse/encryption-flags.ts'
import { formatSize } from '../../common/units.ts'

export default class VolumeImport extends ShoalCommand {
  static override summary = 'Create a volume from a disk image'
  static override description =
    'qemu-img reads the image, which may be raw, qcow2 or VMDK. Zeros and unallocated ranges ' +
    'take no space. If the import fails or is interrupted, the volume is deleted. The command ' +
    'must run on a peer.'
  static override examples = [
    '<%= config.bin %> volume import debian debian-13.qcow2 --snapshot base',
    '<%= config.bin %> volume import legacy /dev/vg0/legacy --format raw',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'name of the new volume' }),
    image: Args.string({ required: true, description: 'path of the image' }),
  }
  static override flags = {
    encrypt: encryptFlag,
    format: Flags.option({
      description: 'format of the image (default: detected)',
      options: imageFormats,
    })(),
    policy: Flags.string({
      description: 'policy of the volume (default: the policy named default)',
      helpValue: 'NAME',
    }),
    'block-size': Flags.string({
      description: 'logical block size in bytes',
      options: ['512', '4096'],
      default: '512',
    }),
    snapshot: Flags.string({
      description: 'also keep the imported content as this snapshot, for clones',
      helpValue: 'NAME',
    }),
    'follow-references': Flags.boolean({
      description: 'read the backing files and extents that the image names',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeImport)
    const api = this.localClient(flags)
    const { name } = args
    const image = await inspectImage(args.image, flags.format, flags['follow-references'])
    const to = flags.snapshot ?? 'import'
    const block_size = flags['block-size'] === '4096' ? 4096 : 512
    await importImage(
      api,
      image,
      {
        volume: name,
        from: null,
        to,
        identities: null,
        size: image.size,
        policy: flags.policy ?? null,
        block_size,
        encrypt: flags.encrypt,
      },
      !flags.json,
    )
    if (flags.snapshot === undefined)
      await api.call('snapshot.delete', {
        body: { snapshots: [`${name}@${to}`], force: false, dry_run: false },
      })
    const volume = await api.call('volume.show', { params: { name } })
    this.print(
      flags.json,
      volume,
      () => `imported ${name}: ${formatSize(volume.size)}, from a ${image.format} image`,
    )
  }
}
