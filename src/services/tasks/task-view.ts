// Defines the common form in which the API and the CLI show long-running work.

import type { Static } from 'typebox'
import type { TaskProgress } from '../../data/protocol.ts'
import type { TaskSchema } from './schemas.ts'

/** A long-running operation. `done` and `total` are measured in `unit`. */
export type TaskView = Static<typeof TaskSchema>

/** Converts a task that the data process reported. Such tasks have no rate or time estimate. */
export function taskView(task: TaskProgress): TaskView {
  const { id, kind, state, done, total, unit, message } = task
  const unmeasured = { rate: null, eta_seconds: null, members_left: null }
  return { id, kind, state, done, total, unit, message, ...unmeasured }
}
