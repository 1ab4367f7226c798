// The section `[[schedule]]` of a cluster file: the schedules that select volumes by label or policy.
import { defaults } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import { defaultKeepMin, describeScheduleRisk, keepsLess } from '../../../common/retention.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, type Entry, required, type Step } from '../kind.ts'

const fields = {
  name: is.name('schedule'),
  labels: is.set(is.text),
  policy: is.orNone(is.text, 'any'),
  volumes: is.orNone(is.set(is.text), 'any'),
  project: is.orNone(is.name('project')),
  all_projects: is.flag,
  every: is.duration,
  at: is.orNone(is.textual(text => text.toLowerCase(), String)),
  time_zone: is.text,
  keep: is.retention,
  reset: is.flag,
  group: is.flag,
  freeze: is.flag,
  lock_for: is.orNone(is.duration),
  target: is.orNone(is.text),
  keep_min: is.orNone(is.count(100_000), 'auto'),
  full_every: is.orNone(is.duration, 'auto'),
  limit: is.orNone(is.size),
  decrypt: is.flag,
}

const undecidedCodes = ['not_found', 'refused', 'conflict', 'denied']

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[schedule]]` of a cluster
 * file.
 */
export const namedSchedules = defineKind({
  section: 'schedule',
  fields,
  id: ['name'],
  fixed: { reset: 'remove the schedule first, or use another name' },
  isRemovedFirst: true,
  read: async api =>
    (await api.call('named_schedule.list')).map(one => {
      const { name, policy, at, time_zone, keep, group, freeze, target, keep_min, limit } = one
      return {
        name,
        policy,
        at,
        time_zone,
        ...(one.reset ? { reset: true } : { keep }),
        group,
        freeze,
        target,
        keep_min,
        limit,
        labels: one.labels.toSorted(),
        project: one.project ?? null,
        all_projects: one.all_projects,
        volumes: one.only?.toSorted(),
        every: one.every_ms,
        lock_for: one.lock_ms,
        full_every: one.full_every_ms,
        decrypt: one.decrypt,
      }
    }),
  // A schedule without a list of volumes has no such key, and one of copies has no key `reset`.
  adjust: ({ volumes, reset }, current) => ({
    reset: current.reset ? reset : reset || undefined,
    volumes: current.volumes ? volumes : (volumes ?? undefined),
  }),
  references: ({ policy, target, project, volumes }) => [
    ...(volumes ?? []).map((name): [string, string] => ['volume', name]),
    ['project', project ?? undefined],
    ['policy', policy === defaults.policyName ? undefined : (policy ?? undefined)],
    ['backup_target', target ?? undefined],
  ],
  create: (wanted, context) => {
    // A schedule that selects every volume must state that with an empty list.
    if (!wanted.policy && !wanted.project && !wanted.volumes) required(wanted.labels, 'labels')
    return setSchedule(wanted, context)
  },
  change: async (current, changes, context) => {
    const next = { ...current, ...changes }
    const hasLowerMin = (next.keep_min ?? defaultKeepMin) < (current.keep_min ?? defaultKeepMin)
    const isShorter = hasLowerMin || keepsLess(current.keep ?? [], next.keep ?? [])
    const step = await setSchedule(next, context)
    return isShorter ? { ...step, risk: `shorten the retention of schedule ${current.name}` } : step
  },
  remove: ({ name }, { api }) => ({
    run: () => api.call('named_schedule.remove', { params: { name } }),
  }),
})

/**
 * Returns the step that creates or replaces a schedule. It first makes a dry run, to find invalid
 * values and the risk of the step.
 */
async function setSchedule(wanted: Entry<typeof fields, 'name'>, { api }: Context): Promise<Step> {
  const { name, labels = [], policy = null, at = null, time_zone = 'UTC', target = null } = wanted
  const { group = false, freeze = false, decrypt = false, keep_min = null, limit = null } = wanted
  const body = {
    name,
    labels,
    policy,
    at,
    time_zone,
    group,
    freeze,
    target,
    keep_min,
    limit,
    decrypt,
    ...(wanted.project && { project: wanted.project }),
    ...(wanted.all_projects !== undefined && { all_projects: wanted.all_projects }),
    ...(wanted.volumes && { only: wanted.volumes }),
    every_ms: required(wanted.every, 'every'),
    keep: wanted.reset ? (wanted.keep ?? []) : required(wanted.keep, 'keep'),
    ...(wanted.reset && { reset: true }),
    lock_ms: wanted.lock_for ?? null,
    full_every_ms: wanted.full_every ?? null,
  }
  const send = (dry_run: boolean) => api.call('named_schedule.set', { body: { ...body, dry_run } })
  const plan = await send(true).catch(thrown => {
    // An earlier step may create the target or remove the obstacle, and a viewer may plan.
    const isUndecided = thrown instanceof ShoalError && undecidedCodes.includes(thrown.code)
    if (isUndecided) return null
    throw thrown
  })
  return { risk: plan ? describeScheduleRisk(plan) : undefined, run: () => send(false) }
}
