import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { formatAction, formatTiming } from '../../cli/format/schedules.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { OwnSchedule, retentionOf } from '../../cli/own-schedule.ts'
import { decryptFlag } from '../../cli/parse/encryption-flags.ts'
import { limitFlag, parseLimit } from '../../cli/parse/site-flags.ts'
import { parsePositiveDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { describeScheduleRisk, parseRetention } from '../../common/retention.ts'

export default class ScheduleAdd extends ShoalCommand {
  static override summary = 'Take snapshots or backups, or reset clones, periodically'
  static override description =
    'The schedule takes snapshots, or with --to backups. It captures each volume as soon as it ' +
    'matches, and then at the start of each interval. The first duration of --keep keeps ' +
    'everything, and each further one the first of each day, week or month. The command replaces ' +
    'a schedule of the same name, and asks first if existing snapshots or backups would then be ' +
    'deleted early. A shorter retention takes effect after 7 days, and a first one at once.\n\n' +
    "Without a name, the schedule is one volume's own. A token with a prefix may set one " +
    'for snapshots. It runs in UTC, and cannot have --at, --group or --freeze.\n\n' +
    'With --group, all volumes are captured at one instant, or none is. With --freeze, their ' +
    'mounted file systems are flushed first. A virtual machine does that through its QEMU guest ' +
    'agent, and its disks are captured at one instant. Where a freeze is not possible, the ' +
    'snapshot is taken without one, and an event reports it.\n\n' +
    'A group, and backups that select by label or policy, include the volumes of a project only ' +
    'with --project or --all-projects, because its users choose their own labels. Volumes of a ' +
    'disposable policy are copied only if --volume or --policy names them.\n\n' +
    'With --reset, the selected clones are reset as by shoal volume reset, first at the start of the ' +
    'next interval. A clone that is in use, or has a snapshot that was taken by hand, is left until ' +
    'the next run. With --group, all clones are then left.'
  static override examples = [
    '<%= config.bin %> schedule add --volume db0 --every 1h --keep 24h,7d,4w',
    '<%= config.bin %> schedule add hourly --label tier=gold --every 1h --keep 24h,7d',
    '<%= config.bin %> schedule add nightly --all --to offsite --every 1d --at 02:30 --keep 7d,4w,12mo',
    '<%= config.bin %> schedule add shop --label app=shop --group --freeze --to offsite --every 6h --keep 7d',
    '<%= config.bin %> schedule add refresh --reset --policy scratch --every 1d --at 03:00',
  ]
  static override args = { name: Args.string({ description: 'schedule name' }) }
  static override flags = {
    ...confirmFlags,
    label: Flags.string({
      description: 'select the volumes with this label; if repeated, all must match',
      helpValue: 'KEY[=VALUE]',
      multiple: true,
      multipleNonGreedy: true,
    }),
    policy: Flags.string({ description: 'select the volumes of this policy', helpValue: 'NAME' }),
    project: Flags.string({
      description: 'select only volumes of this project',
      helpValue: 'NAME',
    }),
    'all-projects': Flags.boolean({
      description: 'with --label or --policy, also back up the volumes of every project',
      allowNo: true,
      exclusive: ['project', 'volume'],
    }),
    volume: Flags.string({
      description: 'select this volume, also after a rename; may be repeated',
      helpValue: 'NAME',
      multiple: true,
      multipleNonGreedy: true,
    }),
    all: Flags.boolean({
      description: 'select every volume',
      exclusive: ['label', 'policy', 'volume'],
    }),
    every: Flags.string({ required: true, description: 'interval', helpValue: 'DURATION' }),
    at: Flags.string({
      description: 'time of day at which an interval starts, such as 02:30 or "sun 02:30"',
      helpValue: 'TIME',
    }),
    'time-zone': Flags.string({
      description:
        'zone of --at and of the days in --keep, such as Europe/Berlin (default: UTC, or with --at that of this machine)',
      helpValue: 'ZONE',
    }),
    keep: Flags.string({
      description: 'retention times, such as 30d or 24h,7d,4w,12mo',
      helpValue: 'DURATIONS',
      exactlyOne: ['keep', 'reset'],
    }),
    reset: Flags.boolean({ description: 'reset the selected clones, instead of taking snapshots' }),
    group: Flags.boolean({ description: 'capture all volumes at one instant', default: false }),
    freeze: Flags.boolean({
      description: 'freeze their file systems meanwhile, also in virtual machines',
      default: false,
    }),
    'lock-for': Flags.string({
      description: 'lock each snapshot for this time, with no override',
      helpValue: 'DURATION',
    }),
    to: Flags.string({ description: 'take backups to this target', helpValue: 'TARGET' }),
    'keep-min': Flags.integer({
      description: 'number of intact backups that is kept at any age (default: 3)',
      helpValue: 'COUNT',
      min: 1,
    }),
    'full-every': Flags.string({
      description: 'age at which a new chain starts (default: the longest --keep, at most 365d)',
      helpValue: 'DURATION',
    }),
    limit: limitFlag,
    decrypt: decryptFlag,
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'check the schedule and list its volumes, without changing anything',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ScheduleAdd)
    if (!flags.all && (flags.label ?? flags.policy ?? flags.project ?? flags.volume) === undefined)
      throw new ShoalError('usage', 'no volumes are selected', {
        next: 'add --volume, --label, --policy, --project or --all',
      })
    const toMs = (text?: string) => (text === undefined ? null : parsePositiveDuration(text))
    const every_ms = parsePositiveDuration(flags.every)
    const ownZone = () => new Intl.DateTimeFormat().resolvedOptions().timeZone
    const body = {
      ...(flags.volume && { only: flags.volume }),
      labels: flags.label ?? [],
      policy: flags.policy ?? null,
      ...(flags.project && { project: flags.project }),
      ...(flags['all-projects'] !== undefined && { all_projects: flags['all-projects'] }),
      every_ms,
      at: flags.at?.toLowerCase() ?? null,
      time_zone: flags['time-zone'] ?? (flags.at === undefined ? 'UTC' : ownZone()),
      keep: flags.keep === undefined ? [] : parseRetention(flags.keep, every_ms),
      ...(flags.reset && { reset: true }),
      group: flags.group,
      freeze: flags.freeze,
      lock_ms: toMs(flags['lock-for']),
      target: flags.to ?? null,
      keep_min: flags['keep-min'] ?? null,
      full_every_ms: toMs(flags['full-every']),
      limit: parseLimit(flags.limit),
      decrypt: flags.decrypt,
    }
    const api = this.client(flags)
    const isDryRun = flags['dry-run']
    const { name } = args
    if (flags.reset && name === undefined)
      throw new ShoalError('usage', 'a schedule of resets needs a name')
    const send = (dry_run: boolean) =>
      name === undefined
        ? new OwnSchedule(api, body).set(dry_run)
        : api.call('named_schedule.set', { body: { ...body, name, dry_run } })
    const plan = await send(true)
    plan.shortens.push(...(await this.#losingUnscheduled(api, plan)))
    const risk = describeScheduleRisk(plan)
    if (risk && isDryRun) this.note(`needs a confirmation: this would ${risk}`)
    else if (risk) await this.confirmDestructive(risk, name ?? plan.volumes[0]!, flags)
    const set = isDryRun ? plan : await send(false)
    const volumes = abbreviate(set.volumes, isDryRun ? Infinity : 5) || 'no volume yet'
    const text = `${formatAction(set)} every ${formatTiming(set)}, of ${volumes}`
    this.print(
      flags.json,
      { ...set, changed: set.changed },
      () => `schedule ${set.name}${set.changed ? '' : ' is unchanged'}: ${text}`,
    )
    if (set.skipped?.length)
      this.note(
        `warning: it leaves out ${abbreviate(set.skipped)}; to include projects, add ${set.group ? 'a schedule with --project for each' : '--all-projects'}`,
      )
    if (isDryRun && name === undefined && set.target !== null && !flags.json)
      this.log(await new OwnSchedule(api, body).preview(set.target))
    if (isDryRun) this.note('dry run: nothing was changed')
  }

  /** Returns the volumes whose backups no schedule has expired so far, and of which `plan` may expire some. */
  async #losingUnscheduled(api: ApiClient, plan: Reply<'named_schedule.set'>): Promise<string[]> {
    const { target, volumes } = plan
    if (target === null) return []
    const jobs = (await api.call('backup.status')).backups
      .filter(one => one.target === target && one.last && volumes.includes(one.volume))
      .filter(one => !one.schedule && one.named_schedules.length === 0)
    const losing: string[] = []
    try {
      for (const { volume } of jobs)
        if (await this.#wouldExpire(api, plan, volume, target)) losing.push(volume)
    } catch (thrown) {
      if (!(thrown instanceof ShoalError)) throw thrown
      // An outage of the target must not prevent a schedule, so the operator decides.
      this.note(`cannot check which backups would expire: ${thrown.message}`)
      return jobs.map(one => one.volume)
    }
    return losing
  }

  /** Whether `plan` would expire a backup of `volume` that is kept so far. It reads the target. */
  async #wouldExpire(
    api: ApiClient,
    plan: Reply<'named_schedule.set'>,
    volume: string,
    target: string,
  ): Promise<boolean> {
    const rows = await api.call('backup.preview_retention', {
      body: { volume, target, ...retentionOf(plan) },
    })
    const expiring = new Set(
      rows.filter(one => (one.kept_as ?? 'base') === 'base').map(one => one.name),
    )
    const kept = await api.call('backup.list', {
      params: { name: target },
      query: { volume, kept: true },
    })
    return kept.some(one => expiring.has(one.name))
  }
}
