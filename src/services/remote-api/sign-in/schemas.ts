// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.
import { Type } from 'typebox'
import { Secret } from '../../../common/schemas.ts'

/** The schema of `DeviceAttempt`. */
export const DeviceAttemptSchema = Type.Object({
  device_code: Secret(Type.String()),
  user_code: Type.String(),
  url: Type.String(),
  interval_ms: Type.Number({ description: 'the least time between two polls' }),
  expires_in_ms: Type.Number(),
})
