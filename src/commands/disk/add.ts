import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { type ClientValues, confirmFlags } from '../../cli/base-command.ts'
import { type Change, ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { sleep } from '../../common/clock.ts'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { Progress } from '../../common/text/progress.ts'
import { formatSize, parseSize } from '../../common/units.ts'

const progressEveryMs = 500

export default class DiskAdd extends ChangeCommand {
  static override summary = 'Add a block device, partition or file as a disk'
  static override description =
    'A disk that contains a file system, a partition table or the store of another cluster ' +
    'is refused unless --wipe is given. With --size, a file of that size is created at the ' +
    'path.'
  static override examples = [
    '<%= config.bin %> disk add /dev/nvme1n1',
    '<%= config.bin %> disk add /srv/shoal/disk1 --size 10GiB',
    '<%= config.bin %> disk add /dev/sdb --wipe --yes --confirm /dev/sdb',
    '<%= config.bin %> disk add /dev/sdb --existing',
  ]
  static override args = {
    path: Args.string({ required: true, description: 'absolute path on the peer' }),
  }
  static override flags = {
    ...changeFlags,
    ...confirmFlags,
    size: Flags.string({ description: 'create a file of this size', helpValue: 'SIZE' }),
    class: Flags.string({
      description: 'override the detected disk class',
      options: ['nvme', 'ssd', 'hdd'],
    }),
    wipe: Flags.boolean({ description: 'destroy any existing contents', default: false }),
    existing: Flags.boolean({
      description:
        'adopt the store on the disk, after cluster recover --from-disks or a change of path',
      default: false,
      exclusive: ['wipe', 'size', 'class', 'dry-run'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskAdd)
    if (flags['dry-run']) return this.preview(await this.#describeChange(args.path, flags), flags)
    if (!flags.wipe && flags.confirm !== undefined)
      throw new ShoalError('usage', '--confirm requires --wipe')
    if (flags.wipe)
      await this.confirmDestructive(`destroy the contents of ${args.path}`, args.path, flags)
    const api = this.client(flags)
    const adding = api.call('disk.add', {
      body: {
        path: args.path,
        size: flags.size === undefined ? null : parseSize(flags.size),
        class: (flags.class ?? null) as 'nvme' | 'ssd' | 'hdd' | null,
        wipe: flags.wipe,
        existing: flags.existing,
      },
    })
    const disk = await withProgress(api, args.path, adding)
    const what = `${disk.path} on ${disk.peer} (${formatSize(disk.size)}, ${disk.class})`
    this.print(flags.json, disk, () => `added disk ${disk.id}: ${what}`)
    // The disk has been added, so a failure to find the next step must not fail the command.
    if (!flags.json) this.note(`next: ${await nextStep(api).catch(() => 'shoal status')}`)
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

/** Returns the step that follows a new disk, depending on how far the cluster has been set up. */
async function nextStep(api: ApiClient): Promise<string> {
  const [disks, policies] = await Promise.all([api.call('disk.list'), api.call('policy.list')])
  if (policies.some(policy => policy.volumes > 0))
    return 'follow the data that moves to the disk: shoal task show rebalance'
  const policy = policies.find(one => one.name === 'default') ?? policies[0]
  if (policy) {
    const choice = policy.name === 'default' ? '' : ` --policy ${policy.name}`
    return `create a volume: shoal volume create NAME --size 10GiB${choice}`
  }
  const peers = new Set(disks.filter(disk => disk.state === 'in').map(disk => disk.peer)).size
  const copies = Math.min(defaults.copies, Math.max(1, peers))
  const create = `create a policy: shoal policy create default --copies ${copies}`
  if (copies === defaults.copies) return create
  return `add disks on more peers to get ${defaults.copies} replicas, or ${create}`
}

interface DiskFlags extends ClientValues {
  size?: string | undefined
  class?: string | undefined
}

/**
 * Shows progress while `adding` runs. A new file is written in full, which can take a long time.
 */
async function withProgress(
  api: ApiClient,
  path: string,
  adding: Promise<Reply<'disk.add'>>,
): Promise<Reply<'disk.add'>> {
  const ended = new AbortController()
  const progress = new Progress(path, 'bytes')
  const end = () => ended.abort()
  adding.then(end, end)
  while (!ended.signal.aborted) {
    await sleep(progressEveryMs, ended.signal)
    if (ended.signal.aborted) break
    const tasks = await api.call('task.list').catch(() => [])
    const task = tasks.find(one => one.id === path && one.state === 'running')
    if (task) progress.update(task.done, task.total)
  }
  return adding
}
