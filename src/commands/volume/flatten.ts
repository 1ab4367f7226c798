import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatSize } from '../../common/units.ts'

export default class VolumeFlatten extends ShoalCommand {
  static override summary = 'Make a clone independent of its snapshot'
  static override description =
    'A background task copies the data that the clone still reads from its snapshot. The clone ' +
    'can be used meanwhile, and its own snapshots are kept. The task stops while a disk is 90 % ' +
    'full, and can be paused and cancelled.'
  static override examples = ['<%= config.bin %> volume flatten staging --wait']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    wait: Flags.boolean({ char: 'w', description: 'wait until the copy is complete' }),
    force: Flags.boolean({ description: 'start even if the data may not fit', default: false }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'show the space that is needed, without changing anything',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeFlatten)
    const api = this.client(flags)
    const { name } = args
    const query = { force: flags.force, dry_run: flags['dry-run'] }
    let volume = await api.call('volume.flatten', { params: { name }, query })
    const { space } = volume
    if (flags['dry-run']) {
      this.print(flags.json, volume, () =>
        space
          ? `needs up to ${formatSize(space.needed)}; ${formatSize(space.available)} are available`
          : 'the need is unknown, because some disks have not reported their usage',
      )
      return this.note('dry run: nothing was changed')
    }
    const { task } = volume
    if (task !== undefined && flags.wait) {
      await followTask(api, task, flags.json ? null : text => this.note(text))
      volume = { ...(await api.call('volume.show', { params: { name } })), space, task }
    }
    this.print(flags.json, volume, () =>
      task !== undefined && !flags.wait
        ? `flattening ${name}: shoal task show ${task}`
        : `flattened ${name}`,
    )
  }
}
