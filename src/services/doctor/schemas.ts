// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../common/schemas.ts'

/** The schema of `CheckView`. */
export const CheckSchema = Model('DoctorCheck', {
  name: Type.String(),
  result: Type.Enum(['ok', 'note', 'warn', 'error']),
  message: Type.String(),
  /** The suggested remedy; null if the check passed. */
  next: Nullable(Type.String()),
})
