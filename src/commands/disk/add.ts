import { Args, Flags } from '@oclif/core'
import {
  addDisk,
  ensureDefaultPolicy,
  findOwnDisk,
  formatAddedDisk,
  stepAfterDisk,
} from '../../cli/add-disks.ts'
import { type ClientValues, confirmFlags } from '../../cli/base-command.ts'
import { type Change, ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { withTargetFlags } from '../../cli/errors/target-flags.ts'
import { differentError, ifAbsentFlag } from '../../cli/repeatable.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'

export default class DiskAdd extends ChangeCommand {
  static override summary = 'Add a block device, partition or file as a disk'
  static override description =
    'A disk that contains a file system, a partition table or the store of another cluster ' +
    'is refused unless --wipe is given. With --size, a file of that size is created at the ' +
    'path. A rotating disk should have a partition of an SSD as its --log device, with 0.5 % of ' +
    "the disk's size plus 8GiB. The disk is lost if its log device is."
  static override examples = [
    '<%= config.bin %> disk add /dev/nvme1n1',
    '<%= config.bin %> disk add /dev/sdb --log /dev/nvme0n1p3',
    '<%= config.bin %> disk add /dev/sdb --encrypt',
    '<%= config.bin %> disk add /srv/shoal/disk1 --size 10GiB',
    '<%= config.bin %> disk add /dev/sdb --wipe --confirm /dev/sdb',
    '<%= config.bin %> disk add /dev/sdb --existing',
    '<%= config.bin %> disk add /dev/sdb --existing --confirm p3',
  ]
  static override args = {
    path: Args.string({ required: true, description: 'absolute path on the peer' }),
  }
  static override flags = {
    ...ifAbsentFlag,
    ...changeFlags,
    ...confirmFlags,
    size: Flags.string({ description: 'create a file of this size', helpValue: 'SIZE' }),
    log: Flags.string({
      description: "keep the disk's logs and index on this faster block device or file",
      helpValue: 'PATH',
    }),
    class: Flags.string({
      description: 'override the detected disk class',
      options: ['nvme', 'ssd', 'hdd'],
    }),
    encrypt: Flags.boolean({ description: 'encrypt everything on the disk and its log device' }),
    wipe: Flags.boolean({ description: 'destroy any existing contents', default: false }),
    existing: Flags.boolean({
      description:
        'keep the data on the disk: it comes from a peer that is down, its path has changed, or it has failed and is to be tried again now',
      default: false,
      exclusive: ['wipe', 'size', 'log', 'class', 'encrypt', 'dry-run'],
    }),
    'allow-data-loss': Flags.boolean({
      description: 'with --existing: discard data that a recovery of the cluster has missed',
      exclusive: ['if-absent'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskAdd)
    if (flags['dry-run']) return this.preview(await this.#describeChange(args.path, flags), flags)
    if (!flags.wipe && !flags.existing && flags.confirm !== undefined)
      throw new ShoalError('usage', '--confirm requires --wipe or --existing')
    if (flags['allow-data-loss'] && !flags.existing)
      throw new ShoalError('usage', '--allow-data-loss requires --existing')
    const api = this.client(flags)
    const own = flags['if-absent'] ? await findOwnDisk(api, args.path) : undefined
    if (own) {
      if (flags.encrypt && !own.encrypted) throw differentError(`disk ${own.id}`, 'encryption')
      const text = `${args.path} is disk ${own.id}`
      return this.print(flags.json, { ...own, changed: false }, () => text)
    }
    const where = api.isLocal ? '' : ` on ${flags.peer ?? flags.server}`
    const log = flags.log === undefined ? '' : ` and ${flags.log}`
    const action = `destroy the contents of ${args.path}${log}${where}`
    if (flags.wipe) await this.confirmDestructive(action, args.path, flags)
    const disk = await addDisk(api, {
      path: args.path,
      size: flags.size === undefined ? null : parseSize(flags.size),
      class: (flags.class ?? null) as 'nvme' | 'ssd' | 'hdd' | null,
      ...(flags.log !== undefined && { log: flags.log }),
      ...(flags.encrypt && { encrypt: true }),
      wipe: flags.wipe,
      existing: flags.existing,
      ...(flags['allow-data-loss'] && { allow_data_loss: true }),
      ...(flags.existing && flags.confirm !== undefined && { from_peer: flags.confirm }),
    }).catch(thrown => {
      throw api.isLocal ? thrown : withTargetFlags(toShoalError(thrown), flags)
    })
    this.print(flags.json, { ...disk, changed: true }, () => formatAddedDisk(disk))
    await ensureDefaultPolicy(api, text => this.note(text))
    if (!flags.json) this.note(`next: ${await stepAfterDisk(api)}`)
  }

  async #describeChange(path: string, flags: DiskFlags): Promise<Change> {
    const found = (await this.client(flags).call('disk.scan')).find(one => one.path === path)
    const size = flags.size === undefined ? found?.size : parseSize(flags.size)
    if (size === undefined) {
      throw new ShoalError('not_found', `${path} was not found on this peer`, {
        next: 'shoal disk scan lists the block devices; for a file, give a size: --size 10GiB',
      })
    }
    const diskClass = (flags.class ?? found?.class ?? 'ssd') as 'nvme' | 'ssd' | 'hdd'
    return { type: 'disk_add', peer: null, size, class: diskClass }
  }
}

interface DiskFlags extends ClientValues {
  size?: string | undefined
  class?: string | undefined
}
