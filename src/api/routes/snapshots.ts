// The API routes for snapshots, clones and schedules. The handlers delegate to src/services/volume.

import { Type } from 'typebox'
import { volumeSettings } from '../../common/settings/volume.ts'
import { ResetSchema } from '../../services/branches/schemas.ts'
import {
  LabelsSchema,
  RollbackSchema,
  ScheduleSchema,
  VolumeSchema,
} from '../../services/volume/schemas.ts'
import { SnapshotSchema } from '../../services/volume/snapshots/schemas.ts'
import { isInScope, narrowToScope, requireScopedOperation } from '../access/scope.ts'
import { define } from '../route.ts'
import {
  Default,
  Encrypt,
  Flag,
  IfAbsent,
  keepOwedFields,
  listQueryFields,
  Milliseconds,
  Model,
  Name,
  Nullable,
  OrNull,
  readQueryFields,
  SnapshotTime,
  Strict,
  settingFields,
} from './schemas.ts'
import { TaskId } from './tasks.ts'
import { LabelChangesSchema } from './volumes.ts'

const SnapshotName = Type.String({ minLength: 1, maxLength: 255, description: 'VOLUME@SNAPSHOT' })
const SnapshotNames = Type.Array(SnapshotName, { minItems: 1, maxItems: 10_000 })
const BySnapshot = Type.Object({ name: SnapshotName })
const ByVolume = Type.Object({ name: Name })
const DryRun = Flag('only check that the request would be accepted')

const rollbackFields = {
  undo: Default(
    Type.Boolean({ description: 'first keep the present content as a snapshot, for 7 days' }),
    true,
  ),
  dry_run: DryRun,
}

const NewClonesSchema = Model('NewClones', {
  names: Type.Array(Type.String(), { minItems: 1, maxItems: 10_000 }),
  policy: OrNull(Type.String({ description: 'by default that of the source' })),
  labels: Type.Optional(LabelsSchema),
  size: Type.Optional(Type.Integer({ description: 'bytes; at least the size of the source' })),
  encrypt: Encrypt,
  at_ms: SnapshotTime,
  keep_ms: Type.Optional(Milliseconds('purge the clones after this time, unless they are in use')),
  ...settingFields(volumeSettings),
  if_absent: IfAbsent,
})

/** The `snapshot.*` and `schedule.*` routes, and those that create and flatten clones. */
export const snapshotRoutes = {
  'snapshot.list': define(
    {
      endpoint: 'GET /v1/snapshots',
      summary: 'List snapshots, oldest first for each volume; pages are in the order of IDs',
      query: Type.Object({
        ...listQueryFields,
        volume: Type.Optional(Name),
        all: Type.Optional(Type.Boolean({ description: 'include deleted ones that have clones' })),
      }),
      reply: Type.Array(SnapshotSchema),
    },
    ({ services, caller, query }) =>
      services.snapshots.list(
        query.volume ?? null,
        query.all === true,
        // The access check has accepted a named volume, which may have been granted to the project.
        query.volume === undefined ? narrowToScope(caller, query) : query,
      ),
  ),
  'snapshot.show': define(
    {
      endpoint: 'GET /v1/snapshots/:name',
      summary: 'Show a snapshot',
      params: BySnapshot,
      query: Type.Object(readQueryFields),
      reply: SnapshotSchema,
    },
    ({ services, params, query }) => services.snapshots.show(params.name, query.usage !== false),
  ),
  'snapshot.space': define(
    {
      endpoint: 'POST /v1/snapshot-space',
      role: 'operator',
      isReadOnly: true,
      summary: 'Measure the space that deleting some snapshots together would free',
      body: Type.Object({ snapshots: SnapshotNames }),
      reply: Type.Object({
        frees: Nullable(Type.Integer({ description: 'bytes; null if the disks did not reply' })),
        is_estimate: Type.Boolean(),
      }),
    },
    ({ services, body }) => services.snapshots.spaceOf(body.snapshots),
  ),
  'snapshot.label': define(
    {
      endpoint: 'POST /v1/snapshots/:name/labels',
      role: 'operator',
      summary: 'Set or remove labels of a snapshot',
      params: BySnapshot,
      body: LabelChangesSchema,
      reply: SnapshotSchema,
    },
    ({ services, params, body }) => services.snapshots.setLabels(params.name, body.labels),
  ),
  'snapshot.create': define(
    {
      endpoint: 'POST /v1/snapshots',
      onlyAdds: true,
      role: 'operator',
      summary: 'Take snapshots of one or more volumes at one instant',
      body: Type.Object({
        snapshots: SnapshotNames,
        keep_ms: OrNull(Milliseconds('delete them automatically after this time')),
        lock_ms: OrNull(Milliseconds('forbid their deletion for this time, with no override')),
        force: Type.Optional(Type.Boolean({ description: 'disregard the limits on their space' })),
        freeze: Flag('freeze the file systems, which must be on this peer or in one of its guests'),
        labels: Type.Optional(LabelsSchema),
        if_absent: IfAbsent,
      }),
      reply: Type.Array(SnapshotSchema),
    },
    ({ services, caller, body, signal }) => {
      if (body.force) requireScopedOperation(caller, undefined, 'exceeding a limit')
      return services.snapshots.create(body, signal)
    },
  ),
  'snapshot.delete': define(
    {
      endpoint: 'POST /v1/snapshots/delete',
      role: 'operator',
      summary: 'Delete snapshots, all or none',
      body: Type.Object({
        snapshots: SnapshotNames,
        force: Flag('end their attachments on peers that are down'),
        dry_run: DryRun,
      }),
      reply: Type.Array(SnapshotSchema),
    },
    ({ services, body }) => services.snapshots.delete(body.snapshots, body),
  ),
  'snapshot.rollback': define(
    {
      endpoint: 'POST /v1/snapshots/:name/rollback',
      role: 'operator',
      summary: 'Return a detached volume to the content of one of its snapshots',
      params: BySnapshot,
      body: Type.Object(rollbackFields),
      reply: Type.Object({
        undo_snapshot: Nullable(Type.String({ description: 'it has the earlier content' })),
        others: RollbackSchema.properties.others,
        lost_members: RollbackSchema.properties.lost_members,
      }),
    },
    async input => {
      const request = { ...input.body, snapshots: [input.params.name] }
      const result = await input.services.rollbacks.run(request, input)
      const { undo_snapshots, others, lost_members } = result
      return { undo_snapshot: undo_snapshots[0] ?? null, others, lost_members }
    },
  ),
  'snapshot.rollback_group': define(
    {
      endpoint: 'POST /v1/snapshots/rollback',
      role: 'operator',
      summary: 'Return detached volumes to the content of their snapshots, all or none',
      body: Type.Object({
        snapshots: Type.Array(Type.String({ maxLength: 255 }), {
          minItems: 1,
          maxItems: 1_000,
          description: 'VOLUME@SNAPSHOT, or with `at_ms` the names of volumes',
        }),
        at_ms: SnapshotTime,
        whole_groups: Type.Optional(
          Type.Boolean({ description: 'refuse a snapshot whose group may be incomplete' }),
        ),
        ...rollbackFields,
      }),
      reply: RollbackSchema,
    },
    input => input.services.rollbacks.run(input.body, input),
  ),
  'snapshot.set': define(
    {
      endpoint: 'POST /v1/snapshots/settings',
      role: 'operator',
      summary: 'Change the expiry of snapshots or lock them, all or none',
      body: Type.Object({
        snapshots: SnapshotNames,
        keep_ms: Type.Optional(
          Nullable(Milliseconds('delete them after this time from now, or with null never')),
        ),
        lock_ms: Type.Optional(
          Milliseconds('forbid their deletion for this time from now; a lock is never shortened'),
        ),
      }),
      reply: Type.Array(SnapshotSchema),
    },
    ({ services, body }) => services.snapshotEdits.set(body),
  ),
  'snapshot.rename': define(
    {
      endpoint: 'POST /v1/snapshots/:name/rename',
      role: 'operator',
      summary: 'Give a snapshot a new name after the @',
      params: BySnapshot,
      body: Model('VolumeRenameRequest', { name: Type.String() }),
      reply: SnapshotSchema,
    },
    ({ services, params, body }) => services.snapshotEdits.rename(params.name, body.name),
  ),
  'volume.clone': define(
    {
      endpoint: 'POST /v1/snapshots/:name/clones',
      onlyAdds: true,
      role: 'operator',
      summary: 'Create writable volumes from a snapshot, all or none',
      params: BySnapshot,
      body: NewClonesSchema,
      reply: Type.Array(VolumeSchema),
    },
    input => input.services.clones.create(input.params.name, input.body, input),
  ),
  'volume.clone_current': define(
    {
      endpoint: 'POST /v1/volumes/:name/clones',
      onlyAdds: true,
      role: 'operator',
      summary:
        'Create writable volumes from the current or an earlier content of a volume, all or none',
      params: ByVolume,
      body: NewClonesSchema,
      reply: Type.Array(VolumeSchema),
    },
    input => input.services.clones.create(input.params.name, input.body, input),
  ),
  'volume.reset': define(
    {
      endpoint: 'POST /v1/volumes/reset',
      role: 'operator',
      summary: 'Give clones the content of a snapshot of their source, all or none',
      body: Type.Object({
        volumes: Type.Array(Name, { minItems: 1, maxItems: 1_000 }),
        snapshot: Type.Optional(
          Type.String({
            maxLength: 255,
            description: 'its name after the @; by default the newest',
          }),
        ),
        at_ms: SnapshotTime,
        delete_snapshots: Flag('also delete the snapshots of the clones that were taken by hand'),
        dry_run: DryRun,
      }),
      reply: ResetSchema,
    },
    ({ services, caller, body }) => services.resets.run(body, caller),
  ),
  'volume.flatten': define(
    {
      endpoint: 'POST /v1/volumes/:name/flatten',
      role: 'operator',
      summary: "Start copying the parent's data into a clone, which then has no parent",
      params: ByVolume,
      query: Type.Object({
        force: Type.Optional(Type.Boolean({ description: 'start even if the data may not fit' })),
        dry_run: Type.Optional(Type.Boolean()),
      }),
      reply: Model('Volume', {
        ...VolumeSchema.properties,
        space: Nullable(
          Model('SpaceNeed', {
            needed: Type.Integer({ description: 'an upper bound of the bytes to copy' }),
            available: Type.Integer({ description: 'bytes that fit before the flatten stops' }),
          }),
        ),
        task: Type.Optional(TaskId),
      }),
    },
    async ({ services, caller: { prefix }, params, query }) => {
      const options = { force: query.force === true, isDryRun: query.dry_run === true, prefix }
      const { space, task, ...started } = await services.flattens.start(params.name, options)
      return { ...(await services.volumes.view(started)), space, ...(task && { task }) }
    },
  ),
  'schedule.list': define(
    {
      endpoint: 'GET /v1/schedules',
      summary: 'List snapshot schedules',
      query: Type.Object({ volume: Type.Optional(Name) }),
      reply: Type.Array(ScheduleSchema),
    },
    async ({ services, caller, query }) => {
      const all = await services.schedules.list(query.volume ?? null)
      return all.filter(one => isInScope(caller, one.volume))
    },
  ),
  'schedule.add': define(
    {
      endpoint: 'POST /v1/volumes/:name/schedules',
      role: 'operator',
      summary: 'Take snapshots of a volume periodically',
      params: ByVolume,
      body: Type.Object({
        every_ms: Milliseconds('the interval, in whole seconds'),
        keep: Type.Array(
          Strict(
            {
              period_ms: Milliseconds('keep the first snapshot of each such period'),
              count: Type.Integer({ minimum: 1, description: 'the number of periods' }),
            },
            'RetentionTier',
          ),
          { minItems: 1, maxItems: 8 },
        ),
        lock_ms: Type.Optional(Nullable(Milliseconds('lock each snapshot for this time'))),
        replace: Type.Optional(
          Type.Boolean({ description: 'replace the schedule of this interval' }),
        ),
      }),
      reply: ScheduleSchema,
    },
    ({ services, params, body: { replace, ...body } }) =>
      services.sites.obligations.recordAfter(
        services.schedules.add(params.name, { ...body, lock_ms: body.lock_ms ?? null }, replace),
      ),
  ),
  'schedule.remove': define(
    {
      endpoint: 'DELETE /v1/volumes/:name/schedules',
      role: 'operator',
      summary: 'Remove snapshot schedules of a volume, and keep their snapshots',
      params: ByVolume,
      query: Type.Object({
        every_ms: Type.Optional(Milliseconds('the interval of the schedule; by default all')),
        ...keepOwedFields,
      }),
      reply: Type.Array(ScheduleSchema),
    },
    async ({ services, caller, params, query }) => {
      const removed = await services.schedules.remove(params.name, query.every_ms ?? null)
      if (caller.role === 'admin' && !query.keep_owed) {
        const intervals = removed.map(one => one.every_ms)
        await services.sites.obligations.releaseOwn(params.name, null, intervals)
      }
      return removed
    },
  ),
}
