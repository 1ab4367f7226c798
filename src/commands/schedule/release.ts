import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate, formatTime } from '../../cli/format/snapshots.ts'
import { ShoalError } from '../../common/errors.ts'

/** The limit of the route. */
const volumesPerRequestMax = 1_000

export default class ScheduleRelease extends ShoalCommand {
  static override summary = 'Accept that volumes have lost protection'
  static override description =
    'A volume stays owed the copies that a schedule or a mirror has given it, and the status ' +
    'warns while no schedule takes them. A shorter retention applies only after 7 days. This ' +
    'command ends both at once. For copies with a lock, the 7 days remain.\n\n' +
    'The locks on the backups of a deleted volume are extended for the length of its retention, ' +
    'unless you release it by its last name, or as NAME~ID if another volume has that now.'
  static override examples = [
    '<%= config.bin %> schedule release db0 --confirm db0',
    '<%= config.bin %> schedule release --all --dry-run',
  ]
  static override strict = false
  static override args = { volume: Args.string({ description: 'volume name; may be repeated' }) }
  static override flags = {
    ...confirmFlags,
    all: Flags.boolean({
      description: 'release every volume; confirm with the name of the cluster',
    }),
    'dry-run': Flags.boolean({ char: 'n', description: 'list what would be given up' }),
  }

  async run(): Promise<void> {
    const { argv, flags } = await this.parse(ScheduleRelease)
    const api = this.client(flags)
    const volumes = argv as string[]
    if (volumes.length > 0 === Boolean(flags.all))
      throw new ShoalError('usage', 'name either volumes or --all', {
        next: 'shoal schedule list --problems',
      })
    const send = (volumes: string[], dry_run: boolean) =>
      api.call('named_schedule.release', { body: { volumes, dry_run } })
    let { released } = await send(volumes, true)
    if (released.length > 0 && !flags['dry-run']) {
      const what = abbreviate(released.map(one => `the ${one.copies} of ${one.volume}`))
      const name = volumes.length === 1 ? volumes[0]! : (await api.call('cluster.show')).name
      // A volume that loses its protection while the prompt is open must keep its warning.
      const shown = flags.all ? [...new Set(released.map(one => one.volume))] : volumes
      await this.confirmDestructive(`give up ${what}`, name, flags, shown)
      released = []
      for (let at = 0; at < shown.length; at += volumesPerRequestMax)
        released.push(...(await send(shown.slice(at, at + volumesPerRequestMax), false)).released)
    }
    const lines = released.map(
      ({ volume, copies, until }) =>
        `${volume}: the earlier ${copies} are no longer owed${until ? ` from ${formatTime(until)} on` : ''}`,
    )
    this.print(flags.json, { released, changed: released.length > 0 }, () => lines.join('\n'))
    if (flags['dry-run']) this.note('dry run: nothing was changed')
  }
}
