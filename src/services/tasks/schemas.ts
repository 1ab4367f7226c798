// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import type { ErrorCode } from '../../common/errors.ts'
import { Model, Nullable } from '../../common/schemas.ts'

/** Why a task has failed, or why its last attempt has. It has the fields of the error of a request. */
const TaskErrorSchema = Model('TaskError', {
  code: Type.Unsafe<ErrorCode>(Type.String()),
  message: Type.String(),
  why: Nullable(Type.String()),
  hint: Nullable(Type.String()),
})

/** The field of a reply that names the task which its request has started. */
export const startedTask = {
  task: Type.Optional(
    Type.String({ description: 'in the reply to the start: the ID for GET /v1/tasks/{id}' }),
  ),
}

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
  task: Type.Optional(
    Type.String({
      description: 'for work that was named instead of its task: the ID that keeps the outcome',
    }),
  ),
  started_at: Type.Optional(Type.String({ description: 'set if the task keeps its outcome' })),
  ended_at: Type.Optional(
    Type.String({ description: 'set once the task is done, failed or cancelled' }),
  ),
  error: Type.Optional(TaskErrorSchema),
  result: Type.Optional(
    Type.Unsafe<Record<string, unknown>>({
      type: 'object',
      additionalProperties: true,
      description: 'what the task has produced; the fields depend on its kind',
    }),
  ),
})
