import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../cli/base-command.ts'
import { mountFlags, mountRequest } from '../cli/parse/mount-flags.ts'
import { canonicalDir, Mounter } from '../drivers/mount/mounter.ts'
import { Fstab, networkOption } from '../filesystems/fstab.ts'
import { sealMountPoint } from '../filesystems/mount-point.ts'

export default class Mount extends ShoalCommand {
  static override summary = 'Attach a volume and mount its file system'
  static override description =
    'The command needs root. A volume that holds any data is never formatted. An ext4 or XFS ' +
    'file system is grown to the size of the volume. If the mount fails, the volume is ' +
    'detached again. A file system that has stopped after an error is checked and mounted again. ' +
    'A snapshot is mounted read-only, without replaying its journal.'
  static override examples = [
    '<%= config.bin %> mount db0 /srv/db0 --mkfs xfs --persist',
    '<%= config.bin %> mount db0 /mnt -o ro',
    '<%= config.bin %> mount db0@monday /mnt/monday',
  ]
  static override args = {
    volume: Args.string({ required: true, description: 'volume name, or VOLUME@SNAPSHOT' }),
    dir: Args.string({ required: true, description: 'mount point; created if necessary' }),
  }
  static override flags = {
    ...mountFlags,
    persist: Flags.boolean({
      description: 'mount it again after each boot, and keep the empty mount point unwritable',
    }),
    takeover: Flags.boolean({
      description: 'take the volume over from another peer, whose clients then get I/O errors',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Mount)
    const request = { ...mountRequest(args, flags), takeover: flags.takeover === true }
    const fstab = new Fstab()
    if (flags.persist) await fstab.refuseForeignEntry(await canonicalDir(args.dir))
    const mounter = new Mounter(this.localClient(flags), message =>
      this.note(`warning: ${message}`),
    )
    await this.observe(async () => {
      const dir = await canonicalDir(args.dir)
      return [await mounter.volumeAt(dir), await fstab.volumeAt(dir)]
    })
    // systemd orders the unmount by the options of the mount itself, not by those in /etc/fstab.
    const options = flags.persist ? [...request.options, networkOption] : request.options
    const mounted = await mounter.mount({ ...request, options })
    if (flags.persist) {
      await fstab.set({ ...mounted, ...(await mounter.settingsFor(request, mounted.type)) })
      const gap = await sealMountPoint(mounted.dir)
      if (gap !== null) this.note(`warning: ${gap}`)
    }
    const { volume, dir, type, formatted } = mounted
    const text = `mounted ${volume} at ${dir} (${formatted ? 'new ' : ''}${type})`
    this.print(flags.json, mounted, () => text)
  }
}
