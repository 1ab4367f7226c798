// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'
import { peerLossOutcomes } from './peer-loss.ts'

const Fill = Type.Number({ description: 'used fraction of the data capacity, from 0 to 1' })

/** The schema of `LimitingDisk`. */
export const LimitingDiskSchema = Model('LimitingDisk', {
  disk: Type.Integer(),
  peer: Type.String(),
  fill: Fill,
})

/** The schema of `DiskCapacity`. */
export const DiskCapacitySchema = Model('DiskCapacity', {
  id: Type.Integer(),
  peer: Type.String(),
  /** The recorded state, or `down` if the disk should serve I/O but does not. */
  state: Type.String(),
  size: Type.Integer(),
  used: Nullable(Type.Integer()),
  available: Nullable(Type.Integer()),
  /** The used fraction of the data capacity, from 0 to 1. */
  fill: Nullable(Fill),
})

/** The schema of `PeerLoss`. */
export const PeerLossSchema = Model('PeerLoss', {
  outcome: Type.Enum([...peerLossOutcomes]),
  /** The name of the peer whose replicas would not fit. */
  peer: Nullable(Type.String()),
  /** A disk that would reach the threshold. */
  disk: Nullable(Type.Integer()),
})
