// The API routes that restore backups. The handlers delegate to src/services/protection/backups.

import { Type } from 'typebox'
import { isSnapshotName } from '../../common/names.ts'
import { requireRole } from '../../common/roles.ts'
import type { RestoreGuard } from '../../services/protection/backups/group-restores.ts'
import { VolumeRestoreSchema } from '../../services/protection/backups/restoring/schemas.ts'
import { Ranges } from '../../services/protection/backups/targets/schemas.ts'
import { groupVolumesMax } from '../../state/schedules/records.ts'
import { withTenantRoom } from '../access/project-scope.ts'
import { requireInScope } from '../access/scope.ts'
import { define } from '../route.ts'
import { jobFields } from './mirrors.ts'
import { Default, Flag, Milliseconds, Model, Name, Nullable, OrNull, Strict } from './schemas.ts'
import { TaskId } from './tasks.ts'

/** The fields of a request that select a backup. */
export const selector = { target: Name, volume: Name, snapshot: OrNull(Name) }

/** A restore that is running, or that has not succeeded completely. */
export const RestoreSchema = Model('RestoreJob', {
  volume: Type.String(),
  into: Type.Enum(['new_volume', 'rollback', 'snapshot']),
  snapshot: Nullable(
    Type.String({ description: 'the snapshot of the backup, or of the content before a rollback' }),
  ),
  backup: Type.String(),
  state: Type.Enum(['waiting', 'running', 'on_demand', 'failed', 'incomplete'], {
    description:
      'a restore that has succeeded completely is no longer listed; one on demand fetches only what is used',
  }),
  missing: Ranges,
  unrestored: Type.Optional(
    Type.Number({
      description: 'if clients can use the volume meanwhile: its bytes that depend on the backup',
    }),
  ),
  has_clients: Type.Optional(
    Type.Boolean({
      description: 'it or its group has been used, so a cancellation leaves it on demand',
    }),
  ),
  warning: Type.Optional(
    Type.String({ description: 'at its start: what is doubtful about the choice of the backup' }),
  ),
  task: Type.Optional(TaskId),
  ...jobFields,
})

/** The fields of a request that restores several volumes. */
const severalRestores = {
  at_ms: Type.Optional(
    Type.Integer({
      minimum: 0,
      description: 'take the newest of this time or earlier, in Unix ms',
    }),
  ),
  cluster: OrNull(Type.String({ description: 'use only the backups of this cluster' })),
  suffix: Default(
    Type.String({ minLength: 0, maxLength: 63, description: 'is appended to each name' }),
    '',
  ),
  policy: OrNull(Name),
  encrypt: Type.Optional(Type.Boolean()),
  skip_damaged: Flag('restore what is left of damaged backups'),
  with_settings: Type.Optional(Type.Boolean({ description: 'as for one volume' })),
}

/** The `backup.*` routes that start restores. */
export const restoreRoutes = {
  'backup.roll_back_group': define(
    {
      endpoint: 'POST /v1/backups/group-rollback',
      role: 'operator',
      needsVoter: 'no_witness',
      summary: 'Start to roll detached volumes back to their backups of one instant, all or none',
      body: Type.Object({
        target: Name,
        snapshot: Name,
        members: Type.Array(Strict({ volume: Name, name: Name }), {
          minItems: 1,
          maxItems: groupVolumesMax,
          description:
            'for each, the volume of the backup, and the name of the one that gets it; if those are equal for all, the rollback follows renamed volumes',
        }),
        encrypt: Type.Optional(Type.Boolean({ description: 'false accepts unencrypted volumes' })),
        skip_damaged: Flag('restore what is left of damaged backups'),
      }),
      reply: Type.Array(RestoreSchema),
    },
    async ({ services, caller, body }) => {
      const { groupRollbacks } = services.sites
      // A member may have been renamed, and so have left the caller's project.
      const wanted = await groupRollbacks.resolve(body, name => requireInScope(caller, [name]))
      const names = wanted.members.map(one => one.name)
      return withTenantRoom({ services, caller }, names, () =>
        groupRollbacks.start({ ...wanted, prefix: caller.prefix }),
      )
    },
  ),
  'backup.restore_all': define(
    {
      endpoint: 'POST /v1/backups/restore-all',
      role: 'operator',
      needsVoter: 'no_witness',
      summary: 'Start to restore the newest backup of each volume whose name is free, as a task',
      body: Type.Object({ target: Name, ...severalRestores }),
      reply: Type.Object({ task: TaskId, volumes: Type.Array(VolumeRestoreSchema) }),
    },
    ({ services, caller, body }) => {
      if (body.with_settings) requireRole(caller, 'admin', 'restoring settings and schedules')
      return services.sites.targetRestores.start({ ...body, prefix: caller.prefix })
    },
  ),
  'backup.restore_group': define(
    {
      endpoint: 'POST /v1/backups/group-restore',
      role: 'operator',
      needsVoter: 'no_witness',
      summary: 'Start to restore all volumes that were backed up at one instant with this one',
      body: Type.Object({
        ...selector,
        ...severalRestores,
        rollback: Type.Optional(
          Type.Boolean({ description: 'replace the content of the detached volumes, all or none' }),
        ),
      }),
      reply: Type.Array(RestoreSchema),
    },
    ({ services, caller, body }) => {
      if (body.with_settings) requireRole(caller, 'admin', 'restoring settings and schedules')
      const guard: RestoreGuard = {
        checkNames: names => requireInScope(caller, names),
        withRoom: (names, work) => withTenantRoom({ services, caller }, names, work),
      }
      return services.sites.groupRestores.start({ ...body, prefix: caller.prefix }, guard)
    },
  ),
  'backup.restore': define(
    {
      endpoint: 'POST /v1/backups/restore',
      role: 'operator',
      needsVoter: 'no_witness',
      summary: 'Start to restore a backup, by default the newest, into a volume or a snapshot',
      body: Type.Object({
        ...selector,
        at_ms: Type.Optional(
          Type.Integer({
            minimum: 0,
            maximum: 8e15,
            description: 'take the newest backup of this time or earlier, in Unix ms',
          }),
        ),
        name: Type.String({
          maxLength: 255,
          description: 'a new volume, or VOLUME@NAME for a new snapshot of a detached one',
        }),
        rollback: Type.Optional(
          Type.Boolean({ description: 'replace the content of the detached volume of this name' }),
        ),
        policy: OrNull(Name),
        encrypt: Type.Optional(
          Type.Boolean({ description: 'encrypt the new volume; by default, if the original was' }),
        ),
        skip_damaged: Flag('restore what is left of a damaged backup'),
        dry_run: Type.Optional(Type.Boolean({ description: 'only check that it can be started' })),
        on_demand: Type.Optional(
          Type.Boolean({ description: 'fetch only what clients use; such a restore has no task' }),
        ),
        keep_ms: Type.Optional(
          Milliseconds('with on_demand, purge the new volume after this time, unless it is in use'),
        ),
        resume: Type.Optional(
          Type.Boolean({ description: 'let the restore on demand of this volume fetch all data' }),
        ),
        with_settings: Type.Optional(
          Type.Boolean({
            description: 'also restore the settings, labels and schedules; needs the role admin',
          }),
        ),
      }),
      reply: RestoreSchema,
    },
    async ({ services, body, caller }) => {
      if (body.with_settings) requireRole(caller, 'admin', 'restoring settings and schedules')
      const isInPlace =
        (body.rollback || isSnapshotName(body.name)) && !body.dry_run && !body.resume
      const existing = isInPlace ? [body.name.split('@')[0]!] : []
      return withTenantRoom({ services, caller }, existing, () =>
        services.sites.restores.start({ ...body, prefix: caller.prefix }),
      )
    },
  ),
}
