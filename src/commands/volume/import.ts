import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import {
  imageFormats,
  importImage,
  importPipe,
  inspectImage,
  pipedImage,
  sectorWarning,
} from '../../cli/import-image.ts'
import { encryptFlag } from '../../cli/parse/encryption-flags.ts'
import { unlessAbsent } from '../../cli/repeatable.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatSize } from '../../common/units.ts'

export default class VolumeImport extends ShoalCommand {
  static override summary = 'Create a volume from a disk image'
  static override description =
    'qemu-img reads the image, which may be raw, qcow2, VMDK or VHDX, or a block device such as ' +
    'a logical volume or a zvol. The command must then run on a peer. A raw image can also come ' +
    'from standard input, on any machine. Zeros and unallocated ranges take no space. If the ' +
    'import fails or is interrupted, the volume is deleted.'
  static override examples = [
    '<%= config.bin %> volume import debian debian-13.qcow2 --snapshot base',
    '<%= config.bin %> volume import legacy /dev/vg0/legacy --format raw',
    'ssh old cat /dev/vg0/vm | <%= config.bin %> volume import vm - --size 40GiB',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'name of the new volume' }),
    image: Args.string({
      required: true,
      description: 'path of the image, or - for standard input',
      ignoreStdin: true,
    }),
  }
  static override flags = {
    encrypt: encryptFlag,
    format: Flags.option({
      description: 'format of the image (default: detected)',
      options: imageFormats,
    })(),
    size: Flags.string({
      description: 'exact size of the image on standard input',
      helpValue: 'SIZE',
    }),
    'if-absent': Flags.boolean({ description: 'succeed if the volume exists, whatever it holds' }),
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
    const isPipe = args.image === '-'
    if (!isPipe && flags.size !== undefined)
      throw new ShoalError('usage', '--size is only for an image on standard input')
    const api = isPipe ? this.client(flags) : this.localClient(flags)
    const { name } = args
    const existing = flags['if-absent'] ? await findComplete(api, name) : undefined
    if (existing)
      return this.print(flags.json, { ...existing, changed: false }, () => `found volume ${name}`)
    const image = isPipe
      ? pipedImage(flags.format, flags.size)
      : await inspectImage(args.image, flags.format, flags['follow-references'])
    const warning = flags['block-size'] === '4096' ? await sectorWarning(image) : null
    if (warning) this.note(`warning: ${warning}`)
    const to = flags.snapshot ?? 'import'
    const target = {
      volume: name,
      from: null,
      to,
      identities: null,
      size: image.size,
      policy: flags.policy ?? null,
      block_size: flags['block-size'] === '4096' ? 4096 : 512,
      encrypt: flags.encrypt,
    } as const
    if (isPipe) await importPipe(api, flags.format === 'raw', target, !flags.json)
    else await importImage(api, image, target, !flags.json)
    if (flags.snapshot === undefined)
      await api.call('snapshot.delete', {
        body: { snapshots: [`${name}@${to}`], force: false, dry_run: false },
      })
    const volume = await api.call('volume.show', { params: { name } })
    this.print(
      flags.json,
      { ...volume, changed: true },
      () => `imported ${name}: ${formatSize(volume.size)}, from a ${image.format} image`,
    )
  }
}

/** Returns the volume, unless it is the target of an import that is running or was interrupted. */
async function findComplete(api: ApiClient, name: string) {
  const volume = await unlessAbsent(api.call('volume.show', { params: { name } }))
  return volume?.exports.some(one => one.kind === 'transfer') ? undefined : volume
}
