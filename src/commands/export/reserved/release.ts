import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { systemClock } from '../../../common/clock.ts'
import { parseDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'

export default class ReservedRelease extends ShoalCommand {
  static override summary = 'Let other volumes use reserved names'
  static override description =
    'First stop the old clients that use these names. One that still reconnects would write into ' +
    'the next volume of its name.'
  static override examples = [
    '<%= config.bin %> export reserved release db0 --confirm db0',
    '<%= config.bin %> export reserved release --older-than 30d --confirm 30d',
  ]
  static override args = {
    name: Args.string({ description: 'NBD export name, iSCSI name or address of a share' }),
  }
  static override flags = {
    'older-than': Flags.string({
      description: 'release all names that have been reserved for this long',
      helpValue: 'DURATION',
    }),
    ...confirmFlags,
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ReservedRelease)
    const age = flags['older-than']
    if ((args.name === undefined) === (age === undefined)) {
      throw new ShoalError('usage', 'give either a name or --older-than', {
        next: 'shoal export reserved list',
      })
    }
    const api = this.client(flags)
    const released =
      age === undefined
        ? [args.name!]
        : namesBefore(
            systemClock.nowMs() - parseDuration(age),
            await api.call('reserved_name.list'),
          )
    if (released.length > 0) {
      const which = args.name ?? `${released.length} names`
      const action = `release ${which}, so that old clients which still reconnect can write into other volumes`
      await this.confirmDestructive(action, args.name ?? age!, flags, released)
    }
    for (const name of released) await api.call('reserved_name.release', { body: { name } })
    this.print(flags.json, { released }, () => `released ${released.join(', ') || 'no name'}`)
  }
}

/** Returns the names of which every reservation has begun before `limitMs`. */
function namesBefore(limitMs: number, all: { name: string; since: string }[]): string[] {
  return [...Map.groupBy(all, one => one.name)]
    .filter(([, holds]) => holds.every(one => Date.parse(one.since) < limitMs))
    .map(([name]) => name)
}
