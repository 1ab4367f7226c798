import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import {
  addDisk,
  type Disk,
  ensureDefaultPolicy,
  formatAddedDisk,
  formatAdditionConsequences,
  stepAfterDisk,
} from '../../cli/add-disks.ts'
import { ChangeCommand, changeFlags, describeRisks, tryForecast } from '../../cli/change-command.ts'
import { withTargetFlags } from '../../cli/errors/target-flags.ts'
import { ifAbsentFlag } from '../../cli/repeatable.ts'
import { hasDiskSize, storesMax } from '../../common/disk-size.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { notKept, refuseDifferent } from '../../common/if-absent.ts'
import { parseSize } from '../../common/units.ts'

export default class DiskAdd extends ChangeCommand {
  static override summary = 'Add a block device, partition or file as a disk'
  static override description =
    'A disk that holds data, such as the store of another cluster, is refused unless --wipe is given. ' +
    'A file is searched completely, and a drive with blkid and a sample of 80MiB. With --size, a file of that size is created at the ' +
    'path. A rotating disk should have a partition of an SSD as its --log device, with 0.5 % of ' +
    "the disk's size plus 8GiB. The disk is lost if its log device is. The command asks first if the disk would worsen existing volumes."
  static override examples = [
    '<%= config.bin %> disk add /dev/nvme1n1',
    '<%= config.bin %> disk add /dev/nvme1n1 --stores 4',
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
    size: Flags.string({ description: 'create a file of this size', helpValue: 'SIZE' }),
    log: Flags.string({
      description: "keep the disk's logs and index on this faster block device or file",
      helpValue: 'PATH',
    }),
    class: Flags.string({
      description: 'override the detected disk class',
      options: ['nvme', 'ssd', 'hdd'],
    }),
    stores: Flags.integer({
      description:
        'divide a fast drive into this many disks, so that it can use as many cores (default: up to 4 for an NVMe drive, if the peer has cores to spare)',
      exclusive: ['size', 'log', 'existing'],
      min: 1,
      max: storesMax,
    }),
    encrypt: Flags.boolean({ description: 'encrypt everything on the disk and its log device' }),
    wipe: Flags.boolean({ description: 'destroy any existing contents', default: false }),
    existing: Flags.boolean({
      description:
        'keep the data on the disk: it comes from a peer that is down, its path has changed, or it has failed and is to be tried again now',
      default: false,
      exclusive: ['wipe', 'size', 'log', 'class', 'encrypt'],
    }),
    'allow-data-loss': Flags.boolean({
      description: 'with --existing: discard data that a recovery of the cluster has missed',
      exclusive: ['if-absent'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskAdd)
    const wanted = {
      path: args.path,
      size: flags.size === undefined ? null : parseSize(flags.size),
      class: (flags.class ?? null) as 'nvme' | 'ssd' | 'hdd' | null,
      ...(flags.stores !== undefined && { stores: flags.stores }),
      ...(flags.log !== undefined && { log: flags.log }),
      ...(flags.encrypt && { encrypt: true }),
      wipe: flags.wipe,
      existing: flags.existing,
    }
    const change = { type: 'disk_add_path', ...wanted } as const
    if (flags['allow-data-loss'] && !flags.existing)
      throw new ShoalError('usage', '--allow-data-loss requires --existing')
    const api = this.client(flags)
    const query = { path: args.path, divided: (flags.stores ?? 1) > 1 }
    const present = flags['if-absent'] ? await api.call('disk.find', { query }) : []
    if (present[0]) {
      const hasLog = async (log: string) =>
        (await api.call('disk.find', { query: { ...query, log } })).length > 0
      await requireEqual(present, wanted, hasLog)
      const ids = present.map(one => one.id)
      const stores = (flags.stores !== undefined || ids.length > 1) && { stores: ids }
      const text = `${args.path} is ${ids.length > 1 ? 'the disks' : 'disk'} ${ids.join(', ')}`
      return this.print(flags.json, { ...present[0], ...stores, changed: false }, () => text)
    }
    const rethrow = (thrown: unknown): never => {
      throw api.isLocal ? thrown : withTargetFlags(toShoalError(thrown), flags)
    }
    if (flags['dry-run']) return this.preview(change, flags).catch(rethrow)
    const where = api.isLocal ? '' : ` on ${flags.peer ?? flags.server}`
    const log = flags.log === undefined ? '' : ` and ${flags.log}`
    // A disk with data may be what a recovery waits for, so a failed forecast must not keep it out.
    const plan = await tryForecast(api, change).catch(flags.existing ? () => null : rethrow)
    const risks = describeRisks(plan)
    // The disk of another peer always needs a confirmation, which the daemon asks for.
    if (flags.existing) for (const risk of risks) this.note(`warning: this will ${risk}`)
    const actions = flags.existing ? [] : risks
    if (flags.wipe) actions.unshift(`destroy the contents of ${args.path}${log}${where}`)
    for (const medium of plan?.wipes ?? []) this.note(`--wipe applies to ${medium}`)
    if (actions.length > 0) await this.confirmDestructive(actions.join('; '), args.path, flags)
    const added = await addDisk(api, {
      ...wanted,
      ...(flags['allow-data-loss'] && { allow_data_loss: true }),
      ...(flags.existing && flags.confirm !== undefined && { from_peer: flags.confirm }),
    }).catch(rethrow)
    const hasStores = flags.stores !== undefined || added.length > 1
    const stores = hasStores && { stores: added.map(one => one.id) }
    this.print(flags.json, { ...added[0], ...stores, changed: true }, () =>
      added.map(formatAddedDisk).join('\n'),
    )
    for (const line of formatAdditionConsequences(plan)) this.note(line)
    await ensureDefaultPolicy(api, text => this.note(text))
    if (!flags.json) this.note(`next: ${await stepAfterDisk(api)}`)
  }
}

/** Compares the disks at the path of `wanted` with that request. @throws ShoalError `exists`. */
async function requireEqual(
  present: readonly Disk[],
  wanted: Body<'disk.add'>,
  hasLog: (log: string) => Promise<boolean>,
): Promise<void> {
  const { path, log } = wanted
  for (const disk of present) {
    await refuseDifferent(`disk ${disk.id} at ${path}`, wanted, disk, {
      // It may be a link, or a drive that was divided.
      path: true,
      stores: (wanted.stores ?? present.length) === present.length,
      size: hasDiskSize(disk.size, wanted.size),
      class: (wanted.class ?? disk.class) === disk.class,
      encrypt: !wanted.encrypt || disk.encrypted,
      log: log === undefined || (() => hasLog(log)),
      wipe: notKept,
      existing: notKept,
      allow_data_loss: notKept,
      from_peer: notKept,
      reserve: notKept,
    })
  }
}
