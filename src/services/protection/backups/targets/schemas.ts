// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../../common/schemas.ts'
import { OtherSideSchema } from '../../mirrors/schemas.ts'

/** The schema of `TargetView`. */
export const TargetSchema = Model('BackupTarget', {
  name: Type.String(),
  url: Type.String(),
  endpoint: Nullable(Type.String()),
  region: Nullable(Type.String()),
  encrypted: Type.Boolean(),
  lock_ms: Nullable(Type.Integer({ description: 'for how long its backups are immutable' })),
  locked_until: Nullable(
    Type.String({
      description: 'all backups that are owed or pinned are locked until at least then',
    }),
  ),
  as_of: Nullable(Type.String({ description: 'the time at which it shows its bucket' })),
})

export const Ranges = Type.Array(Model('Range', { offset: Type.Integer(), length: Type.Integer() }))

/** The schema of `VerifyView`. */
export const VerifySchema = Model('BackupVerification', {
  name: Type.String(),
  ok: Type.Boolean(),
  bytes: Type.Integer(),
  manifest_ok: Type.Boolean(),
  base_listed: Type.Boolean({ description: 'whether all objects that it builds on exist' }),
  damaged: Ranges,
})

/** A saved configuration, as the API returns it. */
export const ConfigurationSchema = Type.Object({
  cluster: Type.String(),
  saved_at: Type.String({ description: 'it was the same at each later backup' }),
  signed: Type.Boolean(),
  volumes: Type.Array(
    Type.Object({ name: Type.String(), id: Type.Integer(), lineage: Type.String() }),
  ),
  document: Type.String({ description: 'a file for shoal apply, in JSON and without secrets' }),
  present: Type.Array(Type.Object({ name: Type.String(), lineage: Type.String() }), {
    description: 'the volumes of this cluster that have one of those names',
  }),
  mirrors: Type.Array(OtherSideSchema, {
    description: 'the mirrors that can be adopted, as their remotes report them now',
  }),
})

/** The latest rebuild of a lost cluster in this one. */
export const ClusterRestoreSchema = Model('ClusterRestore', {
  state: Type.Enum(['running', 'stalled', 'incomplete', 'done'], {
    description: 'it is stalled while all remaining restores are failing; they are retried',
  }),
  done: Type.Integer({ description: 'the volumes that are back' }),
  total: Type.Integer({ description: 'the volumes that have a backup' }),
  problems: Type.Array(
    Type.Object({ kind: Type.String(), name: Type.String(), why: Type.String() }),
    { description: 'the first volumes and objects that need the operator' },
  ),
  error: Nullable(
    Model(
      'Failure',
      { code: Type.String(), message: Type.String(), next: Nullable(Type.String()) },
      { description: 'why the latest attempt failed; the job retries by itself' },
    ),
  ),
})
