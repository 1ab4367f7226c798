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

const Names = (description: string) => Type.Array(Type.String(), { description })

/** The schema of `ProjectContents`. */
export const ContentsSchema = Type.Object({
  volumes: Names('with their snapshots, exports and own schedules'),
  deleted_volumes: Names('those in the recycle bin'),
  in_use: Names('the volumes and snapshots that are attached or exported'),
  services: Names('the shares, NVMe exports and services on its volumes'),
  mirrors: Names('those with one of its volumes'),
  schedules: Names('those that name the project'),
  tokens: Names('including expired ones'),
  hosts: Names('those whose names have its prefix'),
  clients: Names('the restricted clients that are granted the project'),
  sign_in_groups: Names('the groups that may sign in to it through this peer'),
})
