// The API routes for named schedules. The handlers delegate to src/services/protection/schedules.

import { Type } from 'typebox'
import { CoverageSchema, ReleaseSchema } from '../../services/protection/schedules/schemas.ts'
import { isInScope } from '../access/scope.ts'
import { define } from '../route.ts'
import { Interval, Rate } from './mirrors.ts'
import { Default, Flag, Model, Name, Nullable, OrNull, ReleaseInterval, Strict } from './schemas.ts'

const Count = Type.Integer({ minimum: 1, maximum: 100_000 })
const Tier = Strict(
  { period_ms: Interval('the length of a period'), count: Count },
  'RetentionTier',
)

const TimeOfDay = Type.String({
  maxLength: 16,
  description: 'the local time at which an interval begins, such as 02:30 or sun 02:30',
})
const TimeZone = Type.String({ maxLength: 64, description: 'such as Europe/Berlin' })

const scheduleFields = {
  name: Name,
  labels: Default(
    Type.Array(Type.String({ maxLength: 320 }), {
      maxItems: 32,
      description: 'KEY or KEY=VALUE; all must match. Without labels and a policy, all volumes do.',
    }),
    [],
  ),
  policy: OrNull(Name),
  only: Type.Optional(
    Type.Array(Name, {
      maxItems: 1_000,
      description: 'select none but these volumes, which it follows through a rename',
    }),
  ),
  project: Type.Optional(
    Nullable(Type.String({ maxLength: 255, description: 'select only volumes of this project' })),
  ),
  all_projects: Type.Optional(
    Type.Boolean({
      description:
        'whether backups by label or policy include the volumes of projects; if absent they do not, and the status warns',
    }),
  ),
  every_ms: Interval('the interval, in whole seconds'),
  at: OrNull(TimeOfDay),
  time_zone: Default(TimeZone, 'UTC'),
  keep: Default(
    Type.Array(Tier, {
      maxItems: 8,
      description:
        'required unless `reset` is set; the first tier has the interval and keeps everything, and the others keep the first of each period',
    }),
    [],
  ),
  reset: Type.Optional(
    Type.Boolean({ description: 'reset the selected clones, instead of taking snapshots' }),
  ),
  group: Flag('capture all volumes at one instant, or reset all or none'),
  freeze: Flag('freeze the mounted file systems meanwhile, where that is possible'),
  lock_ms: OrNull(Interval('lock each snapshot for this time')),
  target: OrNull(Type.String({ maxLength: 255, description: 'take backups, not snapshots' })),
  keep_min: OrNull(Count),
  full_every_ms: OrNull(Interval('the age at which a new chain of backups starts')),
  limit: OrNull(Rate),
  decrypt: Flag('accept that the backups of encrypted volumes are not encrypted'),
}

const viewFields = {
  ...scheduleFields,
  keep: Type.Array(Tier),
  kind: Type.Optional(
    Type.Enum(['own', 'mirror'], {
      description: 'for the schedule of a single volume, or of a mirror; absent for a named one',
    }),
  ),
  volumes: Type.Array(Type.String(), { description: 'the volumes that it selects now' }),
  skipped: Type.Optional(
    Type.Array(Type.String(), { description: 'the volumes that match, but belong to projects' }),
  ),
  next_at: Nullable(Type.String({ description: 'null until an upgrade is finished' })),
}

const shortens = Type.Array(Type.String(), {
  description: 'the volumes whose existing snapshots or backups are deleted earlier than before',
})

const ChangedSchedule = Model('Schedule', { ...viewFields, changed: Type.Boolean(), shortens })

/** The `named_schedule.*` routes. */
export const scheduleRoutes = {
  'named_schedule.list': define(
    {
      endpoint: 'GET /v1/named-schedules',
      summary: 'List the schedules that select volumes by label or policy',
      query: Type.Object({
        all: Type.Optional(
          Type.Boolean({ description: 'include those of single volumes and of mirrors' }),
        ),
      }),
      reply: Type.Array(Model('Schedule', viewFields)),
    },
    async ({ services, caller, query }) => {
      const all = await services.sites.schedules.list(query.all)
      if (caller.prefix === null) return [...all, ...(await services.resetSchedules.list())]
      return all.filter(one => one.kind === 'own' && isInScope(caller, one.volumes[0]!))
    },
  ),
  'named_schedule.set': define(
    {
      endpoint: 'POST /v1/named-schedules',
      summary: 'Add or replace a schedule of snapshots, backups or resets',
      body: Type.Object({ ...scheduleFields, dry_run: Flag('only check, and list the volumes') }),
      reply: ChangedSchedule,
    },
    ({ services, body: { dry_run, reset, ...schedule } }) => {
      if (reset) return services.resetSchedules.set(schedule, dry_run)
      const request = services.sites.schedules.set(schedule, dry_run)
      return dry_run ? request : services.sites.obligations.recordAfter(request)
    },
  ),
  'named_schedule.change': define(
    {
      endpoint: 'POST /v1/named-schedules/:name',
      summary:
        'Change only the given settings of a named schedule, or of the backups TARGET/VOLUME',
      params: Type.Object({ name: Name }),
      body: Type.Object({
        every_ms: Type.Optional(scheduleFields.every_ms),
        at: Type.Optional(Nullable(TimeOfDay)),
        time_zone: Type.Optional(TimeZone),
        keep: Type.Optional(Type.Array(Tier, { minItems: 1, maxItems: 8 })),
        release: ReleaseInterval,
        dry_run: Type.Optional(Type.Boolean()),
      }),
      reply: ChangedSchedule,
    },
    async ({ services, params: { name }, body: { dry_run = false, release, ...changes } }) => {
      const { resetSchedules, sites } = services
      if (await resetSchedules.has(name)) return resetSchedules.change(name, changes, dry_run)
      const request = sites.schedules.change(name, changes, dry_run)
      if (dry_run) return request
      const view = await sites.obligations.recordAfter(request)
      const giver = { schedule: view.kind === 'own' ? null : name, target: view.target }
      if (release) await sites.obligations.releaseIntervals(giver, view.volumes)
      return view
    },
  ),
  'named_schedule.remove': define(
    {
      endpoint: 'DELETE /v1/named-schedules/:name',
      summary: 'Remove a named schedule if it exists, and keep its snapshots and backups',
      params: Type.Object({ name: Name }),
      reply: Model('Outcome', { changed: Type.Boolean() }),
    },
    ({ services, params }) => services.sites.schedules.remove(params.name),
  ),
  'named_schedule.release': define(
    {
      endpoint: 'POST /v1/coverage/release',
      summary: 'Confirm that volumes lose the protection which no schedule provides any more',
      body: Type.Object({
        volumes: Type.Array(Name, {
          maxItems: 1_000,
          description: 'also the last names of deleted volumes; if it is empty, all that exist',
        }),
        dry_run: Flag('only list what would be given up'),
      }),
      reply: Type.Object({ released: Type.Array(ReleaseSchema) }),
    },
    async ({ services, body }) => ({ released: await services.sites.obligations.release(body) }),
  ),
  'named_schedule.coverage': define(
    {
      endpoint: 'GET /v1/coverage',
      summary: 'List how each volume is protected by schedules and mirrors, worst first',
      query: Type.Object({ volume: Type.Optional(Type.String({ description: 'only this one' })) }),
      reply: Type.Array(CoverageSchema),
    },
    ({ services, query }) => services.sites.schedules.coverage(query.volume),
  ),
}
