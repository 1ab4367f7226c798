// The schema of a row in the reply that starts the restore of a whole target. The service derives its type.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../../common/schemas.ts'

/** The restore of one volume. One that `exists` was there before, whether restored or not. */
export const VolumeRestoreSchema = Model('VolumeRestore', {
  volume: Type.String(),
  backup: Nullable(Type.String()),
  state: Type.Enum(['running', 'exists', 'renamed', 'incomplete', 'failed']),
  error: Nullable(Type.String()),
  warning: Type.Optional(
    Type.String({ description: 'what is doubtful about the choice of the backup' }),
  ),
  task: Type.Optional(Type.String({ description: 'the ID of its own task, while that runs' })),
})
