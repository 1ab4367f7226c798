// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'

/** A background task. `done` and `total` are in `unit`. */
export const TaskSchema = Model('Task', {
  id: Type.String(),
  kind: Type.String(),
  /** Such as `running`, `queued`, `paused`, `blocked`, or `no_space` for movement that does not fit. */
  state: Type.String(),
  done: Type.Number(),
  total: Type.Number(),
  unit: Type.String(),
  message: Nullable(Type.String()),
  rate: Nullable(Type.Number({ description: 'units per second; null until measured' })),
  eta_seconds: Nullable(Type.Number()),
  /** PG members that remain to be copied or moved away; null if that does not apply to the task. */
  members_left: Nullable(Type.Integer()),
})
