// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'
import { faultKinds, outcomes } from '../../../common/survival.ts'
import { TaskSchema } from '../../tasks/schemas.ts'
import { LimitingDiskSchema } from '../capacity/schemas.ts'

const Health = Type.Enum(['ok', 'warn', 'error'])

/** The fields that describe how much can still be written under a policy. */
export const availableFields = {
  name: Type.String(),
  available: Nullable(
    Type.Integer({ description: 'bytes that clients can write until the first disk is full' }),
  ),
  limited_by: Nullable(LimitingDiskSchema),
}

const Outcome = Type.Enum(outcomes)

const SurvivalSchema = Model('Survival', {
  fault: Type.Enum(faultKinds),
  outcome: Outcome,
  critical: Type.Array(
    Type.Object({
      name: Type.String({ description: 'a disk ID, a peer, a zone, or the ends of a link as A/B' }),
      outcome: Outcome,
      loses_quorum: Type.Boolean(),
      policies: Type.Array(Type.String()),
      services: Type.Array(Type.String(), {
        description: 'the shares, exports and services that no remaining peer could serve',
      }),
    }),
    { description: 'up to 32 parts whose loss is not survived, the worst first' },
  ),
})

/** The schema of `StatusView`. */
export const StatusSchema = Model('Status', {
  health: Health,
  summary: Type.Object(
    {
      volumes: Type.String({ description: 'whether the volumes work' }),
      data: Type.String({ description: 'whether data is lost or at risk' }),
      event: Nullable(Type.String({ description: 'the worst incident; null if the health is ok' })),
      next: Nullable(Type.String({ description: 'the next step for that incident' })),
    },
    { description: 'the answer for a person; a program should use the other fields' },
  ),
  /** The health findings. One with the severity `ok` is only a notice. */
  reasons: Type.Array(
    Model('Finding', {
      code: Type.String(),
      severity: Health,
      message: Type.String(),
      next: Type.String(),
      brief: Type.Optional(
        Type.Object(
          { message: Type.String(), next: Type.String() },
          { description: 'shorter texts' },
        ),
      ),
      planned: Type.Optional(
        Type.Boolean({ description: 'the maintenance of a peer explains it' }),
      ),
      cause: Type.Optional(
        Type.Integer({ description: 'the index of the reason from which this one follows' }),
      ),
    }),
  ),
  survival: Type.Optional(
    Type.Array(SurvivalSchema, {
      description: 'the worst outcome of each kind of single loss; absent without a leader',
    }),
  ),
  cluster: Type.Object({
    name: Type.String(),
    id: Type.String(),
    map_epoch: Type.Integer(),
    leader: Nullable(Type.String()),
  }),
  peers: Type.Array(Type.Object({ name: Type.String(), state: Type.String() })),
  disks: Type.Object({
    total: Type.Integer(),
    in: Type.Integer(),
    down: Type.Integer({ description: 'including the disks of peers that are down' }),
  }),
  /**
   * The space of the cluster and of each policy. `total` and `used` are the raw bytes of the live
   * disks, counting every replica.
   */
  capacity: Type.Object({
    total: Type.Integer(),
    used: Type.Integer(),
    policies: Type.Array(Type.Object(availableFields)),
  }),
  volumes: Type.Object({
    total: Type.Integer(),
    degraded: Type.Integer(),
    blocked: Type.Integer(),
  }),
  tasks: Type.Array(TaskSchema),
})
