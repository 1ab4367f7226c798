// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'
import { exposedKinds } from './exposure.ts'

/** The schema of `Stopping`. */
export const StoppingSchema = Model('Stopping', {
  cluster: Type.String(),
  peer: Type.String(),
  volumes: Type.Array(Type.String(), { description: 'those that are attached on the peer' }),
})

/** The schema of `TimeView`. */
export const TimeSchema = Model('ClusterTime', {
  cluster: Type.String(),
  time: Type.String(),
  confirmed: Type.Boolean({ description: 'a majority of the clocks agrees with the time' }),
  offset_ms: Nullable(
    Type.Integer({ description: 'how far a majority of the clocks is ahead; null without one' }),
  ),
  suspended_since: Nullable(Type.String({ description: 'null unless expiry is suspended' })),
  skewed: Type.Array(Type.Object({ peer: Type.String(), offset_ms: Type.Integer() })),
})

/** The schema of `StepView`. */
export const StepSchema = Model('TimeStep', {
  cluster: Type.String(),
  by_ms: Type.Integer({ description: '0 if the clocks already agree with the cluster time' }),
  time: Type.String({ description: 'the cluster time after the step' }),
  /** The numbers of snapshots whose lock ends with the step, and whose `--keep` time does. */
  locks_ended: Type.Integer(),
  snapshots_expired: Type.Integer(),
  volumes_expired: Type.Integer({ description: 'volumes in the recycle bin that are purged' }),
})

/** The schema of `ExposedItem`. */
export const ExposedItemSchema = Model('ExposedItem', {
  kind: Type.Enum(exposedKinds),
  knows_secret: Type.Boolean({
    description: 'if false, it could only have added or changed them',
  }),
  names: Type.Array(Type.String()),
  next: Type.String(),
})

/** The schema of `ExposureView`. */
export const ExposureSchema = Model('Exposure', {
  peer: Type.String(),
  is_member: Type.Boolean({ description: 'if false, the peer counts as a voter with disks' }),
  items: Type.Array(ExposedItemSchema),
})

/** The schema of `JoinTokenView`. */
export const JoinTokenSchema = Model('JoinToken', {
  id: Type.String(),
  state: Type.Enum(['open', 'used', 'expired']),
  expires_at: Type.String(),
  used_by: Nullable(Type.String({ description: 'the last peer that joined with it' })),
  count: Type.Integer({ description: 'the number of peers that it admits' }),
  peers: Type.Array(Type.String(), { description: 'all peers that joined with it' }),
})

/** The schema of `LeavingView`. */
export const LeavingSchema = Model('Leaving', {
  /** Name of the cluster. */
  cluster: Type.String(),
  cluster_id: Type.String(),
  disks: Type.Array(Type.String(), { description: 'paths of disks that still hold cluster data' }),
})

export const AddressWarning = Type.Optional(
  Type.String({ description: 'present if other hosts cannot reach the addresses of this peer' }),
)

/** The schema of `JoinedView`. */
export const JoinedSchema = Model('Membership', {
  cluster_id: Type.String(),
  peer_id: Type.Integer(),
  peer: Type.String(),
  /** A warning for the operator, if the peer has only addresses that other hosts cannot use. */
  warning: AddressWarning,
})
