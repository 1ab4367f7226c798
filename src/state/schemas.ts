// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../common/schemas.ts'

/** The schema of `KeyView`. */
export const KeySchema = Model('ClusterKey', {
  id: Type.String(),
  state: Type.Enum(['current', 'previous', 'retired'], {
    description: 'a previous key is being replaced, and a retired one protects nothing',
  }),
  wraps: Type.Integer({ description: 'keys of volumes and disks that it protects' }),
  /** When the key was created. This field and the following ones are known only for the current key. */
  created_at: Nullable(Type.String()),
  missing_on: Type.Array(Type.String(), { description: 'peers that have not received it' }),
})
