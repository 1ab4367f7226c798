// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Nullable } from '../../common/schemas.ts'
import { coverageStates } from '../schedule-rules/coverage.ts'

/** The schema of `CoverageView`. */
export const CoverageSchema = Type.Object({
  volume: Type.String(),
  state: Type.Enum([...coverageStates], {
    description: 'the worst state of its schedules and its mirror; pending before a first success',
  }),
  schedules: Type.Array(Type.String()),
  last_snapshot_at: Nullable(Type.String()),
  last_backup_at: Nullable(Type.String()),
  why: Nullable(Type.String()),
})
