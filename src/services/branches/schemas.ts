// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Nullable } from '../../common/schemas.ts'

/** The schema of `ResetView`. */
export const ResetSchema = Type.Object({
  volumes: Type.Array(
    Type.Object({
      name: Type.String(),
      snapshot: Nullable(
        Type.String({ description: 'its new parent; null if the caller may not see that' }),
      ),
      deleted_snapshots: Type.Array(Type.String(), { description: 'its own, after the @' }),
    }),
  ),
  services: Type.Array(Type.String(), { description: 'the services that are restarted' }),
  task: Type.Optional(
    Type.String({
      description: 'set if services are restarted; GET /v1/tasks/{id} then has the outcome',
    }),
  ),
})
