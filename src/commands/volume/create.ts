import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatVolume } from '../../cli/format/resources.ts'
import { settingFlags } from '../../cli/parse/setting-flags.ts'
import { ifAbsentFlag } from '../../cli/repeatable.ts'
import { checkCompressible } from '../../common/compressible.ts'
import { defaults } from '../../common/defaults.ts'
import { parseLabels } from '../../common/labels.ts'
import { describeOversize } from '../../common/pool-size.ts'
import { parseSettings } from '../../common/settings/table.ts'
import { volumeSettings } from '../../common/settings/volume.ts'
import { parseSize } from '../../common/units.ts'
import { createFilledVolume } from '../../drivers/mount/filled-volume.ts'

export default class VolumeCreate extends ShoalCommand {
  static override summary = 'Create a volume'
  static override description =
    'Unless it is thick, the volume uses space only for data that has been written. Unwritten ' +
    'blocks read as zeros.'
  static override examples = [
    '<%= config.bin %> volume create db0 --size 100GiB',
    '<%= config.bin %> volume create logs --size 1TiB --policy fast --block-size 4096',
    '<%= config.bin %> volume create gfs --size 1TiB --shared',
    '<%= config.bin %> volume create db1 --size 100GiB --encrypt --thick',
    '<%= config.bin %> volume create archive --size 1TiB --compress',
    '<%= config.bin %> volume create batch --size 1TiB --iops-max 5000',
    '<%= config.bin %> volume create db --size 100GiB --copy-from /var/lib/postgresql.local',
  ]
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    size: Flags.string({
      required: true,
      description: 'size of the volume, for example 10GiB',
      helpValue: 'SIZE',
    }),
    policy: Flags.string({
      description:
        'policy that protects the volume (default: that of its project, or the policy named default)',
      helpValue: 'NAME',
    }),
    'block-size': Flags.string({
      description: 'logical block size in bytes',
      options: ['512', '4096'],
      default: String(defaults.blockSize),
    }),
    encrypt: Flags.boolean({ description: 'encrypt the data; this needs shoal key create' }),
    ...settingFlags(volumeSettings),
    ...ifAbsentFlag,
    'copy-from': Flags.string({
      description: 'create a file system on the volume, with a copy of this local directory',
      helpValue: 'DIR',
      exclusive: ['if-absent'],
    }),
    mkfs: Flags.option({
      description: 'the file system for --copy-from (default: ext4)',
      options: ['ext4', 'xfs'] as const,
      dependsOn: ['copy-from'],
    })(),
    label: Flags.string({
      description: 'metadata to store with the volume; may be repeated',
      helpValue: 'KEY=VALUE',
      multiple: true,
      multipleNonGreedy: true,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeCreate)
    const settings = parseSettings(volumeSettings, flags)
    checkCompressible({ ...settings, encrypt: flags.encrypt })
    const { 'copy-from': dir, mkfs = 'ext4' } = flags
    const api = dir === undefined ? this.client(flags) : this.localClient(flags)
    this.reportChange()
    const body: Body<'volume.create'> = {
      name: args.name,
      size: parseSize(flags.size),
      policy: flags.policy ?? null,
      block_size: flags['block-size'] === '4096' ? 4096 : 512,
      encrypt: flags.encrypt,
      ...settings,
      labels: parseLabels(flags.label ?? []),
      if_absent: flags['if-absent'],
    }
    const warn = (message: string) => this.note(`warning: ${message}`)
    const volume = await (dir === undefined
      ? api.call('volume.create', { body })
      : createFilledVolume(body, { api, dir, mkfs, warn }))
    this.print(flags.json, volume, () => formatVolume(volume))
    if (flags.json || volume.thick) return
    const policy = await api
      .call('policy.show', { params: { name: volume.policy } })
      .catch(() => null)
    const excess = policy && describeOversize(volume.size, policy.capacity)
    if (excess) this.note(`warning: the size of ${volume.name} is ${excess}`)
  }
}
