// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'

/** The schema of `AlertTargetView`. */
export const AlertTargetSchema = Model('AlertTarget', {
  name: Type.String(),
  kind: Type.Enum(['webhook', 'smtp']),
  destination: Type.String({ description: 'the server and the recipients, without secrets' }),
  severity: Type.String({ description: 'the lowest severity that it receives' }),
  pending: Type.Integer({ description: 'notifications that it has yet to receive' }),
  failure: Nullable(Type.String({ description: 'why the latest delivery failed' })),
})
