// The API routes that create, list, verify and delete backups. The handlers delegate to
// src/services/protection/backups.

import { type Static, type TObject, Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { keepReasons } from '../../services/protection/backups/history/retention.ts'
import { VerifySchema } from '../../services/protection/backups/targets/schemas.ts'
import { startedTask } from '../../services/tasks/schemas.ts'
import { groupVolumesMax } from '../../state/schedules/records.ts'
import { jobScopeOf, withTenantRoom } from '../access/project-scope.ts'
import { define } from '../route.ts'
import { firstRows, firstRowsFields } from './first-rows.ts'
import { Interval, jobFields, Rate } from './mirrors.ts'
import { RestoreSchema, selector } from './restores.ts'
import { Decrypt, Flag, keepOwedFields, Model, Name, Nullable, OrNull, Strict } from './schemas.ts'
import { TaskId } from './tasks.ts'

const jobStatesWorstFirst = [
  'failed',
  'incomplete',
  'running',
  'waiting',
  'on_demand',
  'suspended',
  'idle',
]
const Tier = Strict(
  {
    period_ms: Interval('the first backup of each such period is kept'),
    count: Type.Integer({ minimum: 1, maximum: 100_000, description: 'the number of periods' }),
  },
  'RetentionTier',
)
const retentionFields = {
  volume: Name,
  target: Name,
  every_ms: Interval('the interval between two backups'),
  keep: Type.Optional(
    Type.Array(Tier, {
      minItems: 1,
      maxItems: 9,
      description: 'the first tier has the interval and keeps everything; the others keep longer',
    }),
  ),
  keep_ms: Type.Optional(Interval('instead of `keep`: the time that its first tier covers')),
  tiers: Type.Optional(
    Type.Array(Tier, { maxItems: 8, description: 'with `keep_ms`: the other tiers' }),
  ),
  keep_min: Type.Optional(
    Type.Integer({
      minimum: 1,
      maximum: 100_000,
      description: 'intact backups of any age; default: 3',
    }),
  ),
}

/** Converts the retention of a request to the form in which a schedule of one volume is stored. */
function withStoredRetention<T extends Static<TObject<typeof retentionFields>>>({
  keep,
  ...request
}: T) {
  const [first, ...tiers] = keep ?? []
  if (!first && request.keep_ms !== undefined) return { ...request, keep_ms: request.keep_ms }
  if (first?.period_ms === request.every_ms && (request.keep_ms ?? request.tiers) === undefined)
    return { ...request, keep_ms: first.period_ms * first.count, tiers }
  throw new ShoalError('bad_request', 'the request has no valid retention', {
    next: 'send `keep` with a first tier whose `period_ms` is `every_ms`, and neither `keep_ms` nor `tiers`',
  })
}

const BackupSchema = Model('Backup', {
  name: Type.String({ description: 'TARGET/VOLUME@SNAPSHOT' }),
  target: Type.String(),
  volume: Type.String(),
  snapshot: Type.String(),
  chain: Type.String(),
  sequence: Type.Integer({ description: 'the position in the chain; 0 for a full backup' }),
  state: Type.Enum(['ok', 'damaged', 'unconfirmed'], {
    description:
      'damaged if a backup, a restore or a verification has found damage; an unconfirmed one may be forged, and is restored only if it is named',
  }),
  signed: Type.Boolean({
    description: "whether only a holder of the target's key can have written it",
  }),
  taken_at: Nullable(Type.String()),
  size: Nullable(Type.Integer({ description: 'bytes of the volume' })),
  stored: Nullable(Type.Integer({ description: 'bytes in the target' })),
  data: Nullable(Type.Integer({ description: 'bytes of its data before compression' })),
  identity: Nullable(Type.String()),
  cluster: Nullable(Type.String({ description: 'the name of the cluster that has written it' })),
  cluster_id: Type.String({ description: "the first 8 digits of that cluster's ID" }),
  own: Type.Boolean({ description: 'whether this cluster has written it' }),
  frozen: Type.Boolean({
    description: 'its file systems were frozen; otherwise it is only known to be crash-consistent',
  }),
  group_size: Nullable(
    Type.Integer({
      description: 'the volumes that were captured at this instant, under this name',
    }),
  ),
  volume_id: Nullable(Type.Integer({ description: 'in the cluster that has written it' })),
  snapshot_id: Nullable(Type.Integer()),
  lineage: Nullable(
    Type.String({ description: 'the same for a volume and for those that were restored from it' }),
  ),
  owner: Nullable(
    Type.String({
      description: 'the present name of its volume, or of one that was restored from it',
    }),
  ),
  project: Nullable(Type.String({ description: 'the project that its volume was in' })),
  builds_on: Nullable(
    Type.String({ description: 'the backup of the image, if this one of a clone needs it' }),
  ),
  pinned: Type.Boolean(),
  expired: Type.Boolean({
    description:
      'it has left the retention, and is stored only as a base of later ones or until its lock ends',
  }),
  locked_until: Nullable(Type.String({ description: 'in an immutable target' })),
  verified_at: Nullable(
    Type.String({
      description: 'the oldest of the last verifications of the objects that it needs',
    }),
  ),
  tested_at: Nullable(Type.String({ description: 'the last test restore that has passed' })),
})

const JobSchema = Model('BackupJob', {
  volume: Type.String(),
  target: Type.String(),
  state: Type.Enum(['idle', 'waiting', 'running', 'failed', 'suspended'], {
    description: 'a job is waiting while more urgent ones to its target run',
  }),
  schedule: Nullable(
    Type.Object({
      every_ms: Type.Integer(),
      keep: Type.Array(Tier),
      keep_ms: Type.Integer(),
      tiers: Type.Array(Tier),
      keep_min: Type.Integer(),
      full_every_ms: Type.Integer(),
      limit: Nullable(Type.Integer()),
    }),
  ),
  named_schedules: Type.Array(Type.String()),
  last: Nullable(
    Type.Object(
      { snapshot: Type.String(), started_at: Type.String() },
      { description: 'the newest complete backup' },
    ),
  ),
  next_at: Nullable(Type.String()),
  ...jobFields,
})

const startedFields = {
  snapshot: Type.String({ description: 'the name of each backup that was started' }),
  task: TaskId,
}

const VerifyJobSchema = Model('VerificationJob', {
  target: Type.String(),
  state: Type.Enum(['idle', 'running', 'failed']),
  every_ms: Type.Integer(),
  limit: Type.Integer(),
  restores: Type.Boolean(),
  is_default: Type.Boolean({ description: 'it has come with its target, and was not changed' }),
  finished_at: Nullable(Type.String()),
  next_at: Nullable(Type.String()),
  ...jobFields,
})

/** The `backup.*` routes, except those that start restores. */
export const backupRoutes = {
  'backup.list': define(
    {
      endpoint: 'GET /v1/backup-targets/:name/backups',
      needsVoter: 'no_witness',
      summary: 'List the backups in a target, by volume and oldest first',
      params: Type.Object({ name: Name }),
      query: Type.Object({
        volume: Type.Optional(Name),
        kept: Type.Optional(Type.Boolean({ description: 'omit the backups that have expired' })),
        ...firstRowsFields,
      }),
      reply: Type.Array(BackupSchema),
    },
    async ({ services, caller, params, query }) => {
      const stored = await services.sites.stored.list(
        params.name,
        query.volume ?? null,
        caller.prefix,
      )
      const all = stored.filter(one => !query.kept || !one.expired)
      // The newest backup of every volume comes first.
      const volumes = [...Map.groupBy(all, one => one.volume).values()]
      const ranks = new Map(volumes.flatMap(own => own.map((one, at) => [one, own.length - at])))
      const textsOf = (one: (typeof all)[number]) => [one.volume, one.snapshot, one.state]
      return firstRows(all, query, textsOf, one => ranks.get(one)!)
    },
  ),
  'backup.status': define(
    {
      endpoint: 'GET /v1/backup-jobs',
      summary: 'List the backup jobs with their schedules, the restores and the verifications',
      query: Type.Object(firstRowsFields),
      reply: Type.Object({
        backups: Type.Array(JobSchema),
        restores: Type.Array(RestoreSchema),
        verifications: Type.Array(VerifyJobSchema),
      }),
    },
    async ({ services, caller, query }) => {
      const all = await services.sites.backups.status()
      const scope = await jobScopeOf(services, caller)
      const backups = all.backups.filter(one => scope(one.volume, one.target))
      const restores = all.restores.filter(one => scope(one.volume, one.backup.split('/')[0]!))
      const verifications = caller.prefix === null ? all.verifications : []
      const rankOf = ({ state }: { state: string }) => jobStatesWorstFirst.indexOf(state)
      return {
        backups: firstRows(backups, query, one => [one.volume, one.target, one.state], rankOf),
        restores: firstRows(restores, query, one => [one.volume, one.backup, one.state], rankOf),
        verifications,
      }
    },
  ),
  'backup.create': define(
    {
      endpoint: 'POST /v1/backups',
      role: 'operator',
      summary: 'Take a snapshot and start its backup, as a task',
      body: Type.Object({
        volume: Name,
        target: Name,
        full: Flag('start a new chain'),
        decrypt: Decrypt,
        limit: OrNull(Rate),
      }),
      reply: Model('BackupJob', { ...JobSchema.properties, ...startedFields }),
    },
    async ({ services, caller, body: { volume, target, full, limit, decrypt } }) => {
      if (!decrypt) await services.sites.backups.refusePlainTarget(volume, target)
      return withTenantRoom({ services, caller }, [volume], () =>
        services.sites.backups.create(volume, target, full, limit, caller.prefix),
      )
    },
  ),
  'backup.create_group': define(
    {
      endpoint: 'POST /v1/backups/group',
      role: 'operator',
      summary: 'Take snapshots of volumes at one instant, and start their backups',
      body: Type.Object({
        volumes: Type.Array(Name, { minItems: 1, maxItems: groupVolumesMax }),
        target: Name,
        full: Flag('start new chains'),
        decrypt: Decrypt,
        limit: OrNull(Rate),
        freeze: Flag(
          'freeze the file systems meanwhile; they must be on this peer or in one of its guests',
        ),
      }),
      reply: Type.Object(startedFields),
    },
    async ({ services, caller, body, signal }) => {
      for (const volume of body.decrypt ? [] : body.volumes)
        await services.sites.backups.refusePlainTarget(volume, body.target)
      return withTenantRoom({ services, caller }, body.volumes, () =>
        services.sites.backups.createGroup({ ...body, prefix: caller.prefix }, signal),
      )
    },
  ),
  'backup.schedule': define(
    {
      endpoint: 'POST /v1/backup-schedules',
      summary: 'Back a volume up periodically, or replace its schedule for the target',
      body: Type.Object({
        ...retentionFields,
        decrypt: Decrypt,
        full_every_ms: OrNull(
          Interval(
            'the age at which a new chain starts; default: the longest retention, at most a year',
          ),
        ),
        limit: OrNull(Rate),
      }),
      reply: JobSchema,
    },
    async ({ services, body }) => {
      const { volume, target, decrypt, ...schedule } = withStoredRetention(body)
      if (!decrypt) await services.sites.backups.refusePlainTarget(volume, target)
      return services.sites.obligations.recordAfter(
        services.sites.backups.schedule(volume, { target, decrypt: decrypt === true }, schedule),
      )
    },
  ),
  'backup.preview_retention': define(
    {
      endpoint: 'POST /v1/backup-schedules/preview',
      role: 'operator',
      isReadOnly: true,
      needsVoter: 'no_witness',
      summary: "Show which of this cluster's backups of a volume a retention would keep",
      body: Type.Object(retentionFields),
      reply: Type.Array(
        Type.Object({
          name: Type.String(),
          kept_as: Nullable(
            Type.Enum([...keepReasons], { description: 'null: it would be deleted' }),
          ),
        }),
      ),
    },
    ({ services, body }) =>
      services.sites.stored.previewRetention(body.volume, body.target, withStoredRetention(body)),
  ),
  'backup.pin': define(
    {
      endpoint: 'POST /v1/backups/pin',
      needsVoter: 'no_witness',
      summary: 'Protect a backup, by default the newest, and its group from deletion, or end that',
      body: Type.Object({ ...selector, pinned: Type.Boolean() }),
      reply: Type.Object({
        name: Type.String(),
        group: Type.Array(Type.String(), { description: 'the other backups of its group' }),
        pinned: Type.Boolean(),
      }),
    },
    async ({ services, body }) => ({
      ...(await services.sites.stored.pin(body, body.pinned)),
      pinned: body.pinned,
    }),
  ),
  'backup.unschedule': define(
    {
      endpoint: 'DELETE /v1/backup-schedules/:volume/:target',
      summary: 'Remove a backup schedule, and keep its backups',
      params: Type.Object({ volume: Name, target: Name }),
      query: Type.Object(keepOwedFields),
    },
    async ({ services, caller, params, query }) => {
      await services.sites.backups.unschedule(params.volume, params.target)
      if (caller.role === 'admin' && !query.keep_owed)
        await services.sites.obligations.releaseOwn(params.volume, params.target)
      return null
    },
  ),
  'backup.cancel': define(
    {
      endpoint: 'POST /v1/backup-jobs/cancel',
      role: 'operator',
      summary: 'Abandon the backups of a volume or its restore, which deletes an unused new volume',
      body: Type.Object({
        volume: Name,
        target: Type.Optional(
          Type.String({ maxLength: 63, description: 'only the backups to this target' }),
        ),
      }),
      reply: Type.Object({
        cancelled: Type.Enum(['restore', 'restore_in_place', 'copying', 'notice', 'backup'], {
          description:
            'after copying, a volume that has been used stays, and is restored on demand',
        }),
      }),
    },
    async ({ services, caller, body }) =>
      services.sites.backups.cancel(body.volume, await jobScopeOf(services, caller), body.target),
  ),
  'backup.verify': define(
    {
      endpoint: 'POST /v1/backups/verify',
      role: 'operator',
      isReadOnly: true,
      needsVoter: 'no_witness',
      summary: 'Read and check the objects of one backup, and of the earlier ones that are named',
      body: Type.Object({
        ...selector,
        earlier: Type.Optional(
          Type.Array(Name, {
            maxItems: 1_000,
            description: 'backups that it builds on; one call for all of them saves requests',
          }),
        ),
      }),
      reply: Model('BackupVerification', {
        ...VerifySchema.properties,
        earlier: Type.Array(VerifySchema),
        ...startedTask,
      }),
    },
    ({ services, caller, body, signal }) =>
      services.sites.stored.verify(body, caller.prefix, signal),
  ),
  'backup.test_restore': define(
    {
      endpoint: 'POST /v1/backups/test-restore',
      role: 'operator',
      needsVoter: 'no_witness',
      summary:
        "Start to restore a volume's newest backup into a scratch volume, and compare their digests",
      body: Type.Object({ target: Name, volume: Name }),
      reply: Type.Object({
        backup: Type.String(),
        volume: Type.String({ description: 'the scratch volume, which is deleted at the end' }),
        started_at: Type.String(),
        ...startedTask,
      }),
    },
    ({ services, caller, body, signal }) =>
      services.sites.stored.testRestore(body.volume, body.target, caller.prefix, signal),
  ),
  'backup.delete': define(
    {
      endpoint: 'POST /v1/backups/delete',
      needsVoter: 'no_witness',
      summary: 'Delete a backup and the later ones of its chain, or all backups of a volume',
      body: Type.Object({
        ...selector,
        dry_run: Flag('only list what would be deleted'),
        accept: Type.Optional(
          Type.String({ description: 'fail unless the backups are those of this `plan`' }),
        ),
      }),
      reply: Type.Object({
        deleted: Type.Array(Type.String()),
        plan: Type.String({ description: 'identifies this set of backups' }),
        owners: Type.Array(Type.String(), {
          description: 'the present names of the volumes whose backups they are',
        }),
      }),
    },
    ({ services, body }) => services.sites.stored.delete(body, body.dry_run),
  ),
}
