// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.
import { Type } from 'typebox'
import { Model } from '../../../common/schemas.ts'

/** The schema of `GrantView`. */
export const GrantSchema = Model('Grant', {
  kind: Type.Enum(['project', 'volume']),
  /**
   * The name of the granted project or volume. The restricted client itself knows a project only by
   * its prefix, and shows `PREFIX*`.
   */
  name: Type.String(),
  read_only: Type.Boolean(),
})
