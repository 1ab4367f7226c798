import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ifIdFlag, ShoalCommand } from '../../cli/base-command.ts'
import type { ConfirmValues } from '../../cli/confirm.ts'
import { awaitDeviceGrowth } from '../../cli/device-growth.ts'
import { formatVolume } from '../../cli/format/resources.ts'
import type { ShoalError } from '../../common/errors.ts'
import { describeOversize } from '../../common/pool-size.ts'
import { formatSize, parseNewSize } from '../../common/units.ts'
import { growableMount, growMounted } from '../../drivers/mount/grower.ts'

export default class VolumeResize extends ShoalCommand {
  static override summary = 'Grow a volume, or give back a range that holds no data'
  static override description =
    'An ext4 or XFS file system that Shoal has mounted, also for a container, grows with its ' +
    'device. If the device cannot grow while it is attached, the file system grows at its next ' +
    'mount. A size beyond what the pool can hold requires confirmation.\n\n' +
    'With --shrink, a volume that is not in use gives back its end, provided that this holds no ' +
    'data and no snapshot is larger than the new size. Shrink its file system or partitions ' +
    'first. If Shoal does not know the format of its content, such as LUKS, it needs --force.'
  static override examples = [
    '<%= config.bin %> volume resize db0 200GiB',
    '<%= config.bin %> volume resize db0 +10GiB',
    '<%= config.bin %> volume resize db0 50GiB --shrink',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'volume name' }),
    size: Args.string({ required: true, description: 'new size, or an increment such as +10GiB' }),
  }
  static override flags = {
    ...ifIdFlag,
    ...confirmFlags,
    shrink: Flags.boolean({ description: 'allow a smaller size, if no data lies beyond it' }),
    force: Flags.boolean({
      description: 'shrink even if the format of the content is unknown',
      dependsOn: ['shrink'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeResize)
    const api = this.client(flags)
    this.reportChange()
    const params = { name: args.name }
    const before = await api.call('volume.show', { params, query: { usage: false, current: true } })
    const size = await parseNewSize(args.size, async () => before.size)
    const request = { params, body: { size }, ifId: flags['if-id'] }
    if (flags.shrink && size < before.size) {
      const shrunk = await api.call('volume.shrink', {
        ...request,
        body: { size, force: flags.force === true },
      })
      return this.print(flags.json, shrunk, () => formatVolume(shrunk))
    }
    // A thick volume that does not fit is refused.
    if (size > before.size && !before.thick)
      await this.#confirmOversize(api, { ...before, size }, flags)
    // An increment was added to the size that was read above.
    const body = { size, ...(args.size.startsWith('+') && { if_size: before.size }) }
    const volume = await api.call('volume.resize', { ...request, body })
    // A token with a prefix may not list the shares.
    const shares = volume.attached ? await api.call('share.list').catch(() => []) : []
    if (shares.some(one => one.volume === volume.name)) {
      this.print(flags.json, volume, () => formatVolume(volume))
      return this.note('the share grows automatically')
    }
    const notes = await awaitDeviceGrowth(volume, () => api.call('device.list'))
    await this.#growFileSystem(api, volume).catch(({ message, why }: ShoalError) => {
      this.note(`warning: the file system of ${volume.name} was not grown: ${why ?? message}`)
    })
    this.print(flags.json, volume, () => formatVolume(volume))
    for (const note of notes) this.note(note)
  }

  async #confirmOversize(
    api: ApiClient,
    { name, size, policy }: Reply<'volume.show'>,
    flags: ConfirmValues,
  ): Promise<void> {
    const { capacity } = await api.call('policy.show', { params: { name: policy } })
    const excess = describeOversize(size, capacity)
    if (excess)
      await this.confirmDestructive(
        `grow ${name} to ${formatSize(size)}, which is ${excess}`,
        name,
        flags,
      )
  }

  /**
   * Grows the file system of a resized volume, if it is mounted on this machine. The daemon would
   * grow it too, but the next command of a script may already need the space.
   */
  async #growFileSystem(api: ApiClient, volume: Reply<'volume.resize'>): Promise<void> {
    if (!volume.attached || !api.isLocal || process.getuid?.() !== 0) return
    const devices = await api.call('device.list')
    const device = devices.find(one => one.volume === volume.name && one.state !== 'fenced')
    const mounted = device && (await growableMount(device))
    if (!mounted) return
    if ((device.size ?? 0) >= volume.size) await growMounted(device)
    else this.note(`warning: the device has not grown; ${mounted.dir} grows at its next mount`)
  }
}
