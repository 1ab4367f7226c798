import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatSize } from '../../common/units.ts'

export default class VolumeCompress extends ShoalCommand {
  static override summary = 'Compress the data of a volume now'
  static override description =
    'The stores compress the data of a compressed volume once it has not changed for ten minutes. ' +
    'This command has them start at once, for example after an import. It includes the snapshots. ' +
    'The volume can be used meanwhile; data that is being written is left for later.'
  static override examples = ['<%= config.bin %> volume compress archive --wait']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    wait: Flags.boolean({ char: 'w', description: 'wait until all disks have finished' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeCompress)
    const api = this.client(flags)
    const params = { name: args.name }
    let view = await api.call('volume.compress', { params })
    if (!flags.wait)
      return this.print(flags.json, view, () => `compressing: shoal volume show ${args.name}`)
    await followTask(api, view.task, flags.json ? null : text => this.note(text))
    view = await api.call('volume.compression', { params })
    if (view.silent_disks.length > 0)
      this.note(`no reply from disks ${view.silent_disks.join(', ')}; they may not have finished`)
    this.print(flags.json, view, () => formatResult(view))
  }
}

function formatResult({ volume, used, logical }: Reply<'volume.compress'>): string {
  if (used === null || logical === null) return `compressed ${volume}`
  return `compressed ${volume}: ${formatSize(logical)} take ${formatSize(used)}`
}
