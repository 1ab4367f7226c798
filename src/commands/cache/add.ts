import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { withTargetFlags } from '../../cli/errors/target-flags.ts'
import { ifAbsentFlag, unlessAbsent } from '../../cli/repeatable.ts'
import { hasDiskSize } from '../../common/disk-size.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { notKept, refuseDifferent } from '../../common/if-absent.ts'
import { formatSize, parseSize } from '../../common/units.ts'

export default class CacheAdd extends ShoalCommand {
  static override summary = 'Use an SSD, a partition or a file as the read cache of this peer'
  static override description =
    'The volumes that are set to --cache keep the blocks that they read on this peer there. The ' +
    'cache never holds the only copy of anything, and is empty after a restart. A full cache needs ' +
    '1/64 of its size in memory.\n\n' +
    'A device that holds other data is refused unless --wipe is given. With --size, a file of that ' +
    'size is created at the path. A peer has one cache, and a new one replaces one that has failed.'
  static override examples = [
    '<%= config.bin %> cache add /dev/disk/by-partlabel/cache',
    '<%= config.bin %> cache add /srv/shoal/cache --size 100GiB',
    '<%= config.bin %> cache add /dev/nvme1n1 --wipe --confirm /dev/nvme1n1',
  ]
  static override args = {
    path: Args.string({ required: true, description: 'absolute path on the peer' }),
  }
  static override flags = {
    ...ifAbsentFlag,
    ...confirmFlags,
    size: Flags.string({ description: 'create a file of this size', helpValue: 'SIZE' }),
    wipe: Flags.boolean({ description: 'destroy any existing contents', default: false }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(CacheAdd)
    const { path } = args
    if (!flags.wipe && flags.confirm !== undefined)
      throw new ShoalError('usage', '--confirm requires --wipe')
    const size = flags.size === undefined ? null : parseSize(flags.size)
    const api = this.client(flags)
    const own = flags['if-absent'] ? await unlessAbsent(api.call('cache.show')) : undefined
    const body: Body<'cache.add'> = { path, size, wipe: flags.wipe }
    if (own?.path === path && own.state !== 'failed') {
      const rules = { size: hasDiskSize(own.size, size), wipe: notKept }
      await refuseDifferent(`the cache ${path}`, body, own, rules)
      return this.print(flags.json, { ...own, changed: false }, () => `${path} is the cache`)
    }
    const where = api.isLocal ? '' : ` on ${flags.peer ?? flags.server}`
    if (flags.wipe)
      await this.confirmDestructive(`destroy the contents of ${path}${where}`, path, flags)
    const cache = await api.call('cache.add', { body }).catch(thrown => {
      throw api.isLocal ? thrown : withTargetFlags(toShoalError(thrown), flags)
    })
    const text = `added the cache ${path} (${formatSize(cache.capacity)})`
    this.print(flags.json, { ...cache, changed: true }, () => text)
    if (!flags.json) this.note('next: let a volume use it: shoal volume set NAME --cache')
  }
}
