// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'
import { LabelsSchema } from '../schemas.ts'

/** The schema of `VolumeSpace`. */
export const VolumeSpaceSchema = Model(
  'VolumeSpace',
  {
    used: Type.Integer(),
    live: Type.Integer({ description: 'what the volume would use without any snapshot' }),
    snapshots: Type.Integer({ description: 'what only snapshots hold' }),
    freeing: Type.Integer({ description: 'what deleted snapshots hold until they are merged' }),
    is_estimate: Type.Boolean({ description: 'a sample or only some replicas were counted' }),
  },
  { description: 'bytes without redundancy; null if the disks did not reply' },
)

/** The schema of `SnapshotView`. */
export const SnapshotSchema = Model('Snapshot', {
  name: Type.String({ description: 'VOLUME@SNAPSHOT' }),
  volume: Type.String(),
  volume_id: Type.Integer({
    description: 'VOLUME~VOLUME_ID@SNAPSHOT stays valid if the volume is deleted without it',
  }),
  id: Type.Integer(),
  identity: Type.String({ description: '32 hex digits, which a received copy keeps' }),
  group: Type.Integer({ description: 'equal for the snapshots that were taken at one instant' }),
  size: Type.Integer({ description: 'bytes' }),
  used: Nullable(
    Type.Integer({
      description:
        'bytes written since the previous snapshot, in one replica; null if not measured',
    }),
  ),
  exclusive: Nullable(
    Type.Integer({ description: 'bytes that deleting only this snapshot would free' }),
  ),
  deleted: Type.Boolean({ description: 'it was deleted, and is kept only while it has clones' }),
  created_at: Type.String(),
  expires_at: Nullable(Type.String()),
  locked_until: Nullable(Type.String()),
  schedule_ms: Nullable(Type.Integer({ description: 'the interval of the schedule that took it' })),
  frozen: Type.Boolean({
    description: 'its file systems were frozen; otherwise it is only known to be crash-consistent',
  }),
  clones: Type.Array(Type.String()),
  attached: Type.Array(Type.Object({ peer: Type.String(), via: Type.String() })),
  labels: LabelsSchema,
})
