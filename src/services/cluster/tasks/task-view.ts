// Defines the common form in which the API and the CLI show long-running work. The other modules in
// this folder produce it.

import type { Static } from 'typebox'
import type { TaskSchema } from './schemas.ts'

/** A long-running operation. `done` and `total` are measured in `unit`. */
export type TaskView = Static<typeof TaskSchema>
