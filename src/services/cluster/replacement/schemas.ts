// The schema of the reply that starts the replacement of a peer. The service derives its type from it.

import { Type } from 'typebox'
import { Nullable } from '../../../common/schemas.ts'

/** A replacement. It has no `task_id` in a dry run, and at the previous cluster level. */
export const StartedReplacementSchema = Type.Object({
  task: Type.String({ description: 'the name under which the task is listed' }),
  task_id: Nullable(Type.String({ description: 'GET /v1/tasks/{id} has its outcome' })),
  effects: Type.Array(Type.String({ description: 'completes "This will ..."' })),
})
