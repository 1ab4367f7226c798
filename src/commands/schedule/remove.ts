import { Args } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'
import { parsePositiveDuration } from '../../common/duration.ts'

export default class ScheduleRemove extends ShoalCommand {
  static override summary = 'Remove a schedule'
  static override description =
    'Its snapshots and backups are kept. If another schedule backs a volume up to the same target, ' +
    'its backups expire as they would have; otherwise they no longer expire.\n\n' +
    'The volumes of a named schedule stay owed its copies, and the status warns until another ' +
    'schedule takes them or an admin runs "shoal schedule release".'
  static override examples = [
    '<%= config.bin %> schedule remove nightly',
    '<%= config.bin %> schedule remove offsite/db0',
  ]
  static override args = {
    name: Args.string({
      required: true,
      description: "its name; for a volume's own schedule, VOLUME@INTERVAL or TARGET/VOLUME",
    }),
  }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ScheduleRemove)
    const [api, { name }] = [this.client(flags), args]
    const unfinished = await this.#unfinishedBackups(api, name)
    const result = await this.#remove(api, name)
    this.print(flags.json, { ...result, changed: result.changed }, () =>
      result.changed ? `removed schedule ${name}` : `there is no schedule ${name}`,
    )
    if (unfinished.length > 0) {
      this.note(
        `warning: the unfinished backups of ${abbreviate(unfinished)} continue, without any limit of this schedule; to end one: shoal backup cancel VOLUME`,
      )
    }
    if (/[@/]/.test(name) || !result.changed) return
    const lost = (await api.call('named_schedule.coverage')).filter(one => one.state === 'lost')
    if (lost.length === 0) return
    const volumes = abbreviate(lost.map(one => one.volume))
    this.note(
      `warning: no schedule takes what is owed to ${volumes}; to accept that: shoal schedule release --all`,
    )
  }

  /** Returns the volumes of the schedule `name` whose backups are running or waiting. */
  async #unfinishedBackups(api: ApiClient, name: string): Promise<string[]> {
    if (name.includes('@')) return []
    const { backups } = await api.call('backup.status')
    return backups
      .filter(job => job.named_schedules.includes(name) || `${job.target}/${job.volume}` === name)
      .filter(job => job.state === 'running' || job.state === 'waiting')
      .map(job => job.volume)
  }

  async #remove(api: ApiClient, name: string): Promise<{ changed: boolean }> {
    const [, first, separator, second] = /^(.+)([@/])(.+)$/.exec(name) ?? []
    if (separator === undefined) return api.call('named_schedule.remove', { params: { name } })
    if (separator === '/')
      await api.call('backup.unschedule', { params: { target: first!, volume: second! } })
    else {
      const query = { every_ms: parsePositiveDuration(second!) }
      await api.call('schedule.remove', { params: { name: first! }, query })
    }
    return { changed: true }
  }
}
