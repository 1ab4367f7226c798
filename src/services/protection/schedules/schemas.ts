// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'
import { coverageStates } from '../../../state/schedules/coverage.ts'

/** The schema of `CoverageView`. */
export const CoverageSchema = Model('Coverage', {
  volume: Type.String(),
  state: Type.Enum([...coverageStates], {
    description:
      'the worst state of its schedules and its mirror; lost if it is owed copies that no schedule takes; pending before a first success',
  }),
  schedules: Type.Array(Type.String()),
  last_snapshot_at: Nullable(Type.String()),
  last_backup_at: Nullable(Type.String()),
  why: Nullable(Type.String()),
})

/** The schema of `ReleaseView`. */
export const ReleaseSchema = Type.Object({
  volume: Type.String(),
  copies: Type.String({ description: 'such as "backups to offsite every 1d"' }),
  until: Nullable(
    Type.String({ description: 'until when the earlier retention and lock still apply' }),
  ),
})
