// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { roles } from '../../common/roles.ts'
import { Model, Nullable } from '../../common/schemas.ts'

/** The schema of `RemoteApiView`. */
export const RemoteApiSchema = Model('RemoteApi', {
  urls: Type.Array(Type.String(), { description: 'empty unless the API is being served' }),
  ca: Nullable(
    Type.String({
      description: 'PEM, with two certificates during a rotation; null until there is one',
    }),
  ),
  problem: Nullable(Type.String({ description: 'why the API is not served as configured' })),
})

/** The schema of `AuthorityView`. */
export const AuthoritySchema = Model('Authority', {
  key: Type.String({ description: 'the public key, in hexadecimal' }),
  rotated_at: Nullable(Type.String()),
  exposed_to: Type.Array(Type.String(), { description: 'removed peers that may know the key' }),
  rotation: Nullable(
    Type.Object({
      begun_at: Type.String(),
      missing_on: Type.Array(Type.String(), { description: 'voters that lack the new key' }),
      can_finish: Type.Boolean({ description: 'a majority of the voters has the new key' }),
    }),
  ),
})

export const Role = Type.Enum([...roles])

export const Prefix = Nullable(
  Type.String({ description: 'limits the token to volumes named like this' }),
)

export const Project = Nullable(
  Type.String({ description: 'limits the token to the volumes of a project' }),
)

export const Quota = Nullable(
  Type.Integer({ minimum: 0, description: 'bytes; limits the sum of the sizes of those volumes' }),
)

/** The fields of `TokenView`. */
export const tokenFields = {
  name: Type.String(),
  fingerprint: Type.String({ description: 'the first 16 digits of the SHA-256 of its secret' }),
  role: Role,
  prefix: Prefix,
  project: Project,
  quota: Quota,
  parent: Nullable(
    Type.String({ description: 'the token that created this one, and with which it ends' }),
  ),
  creator: Nullable(
    Type.String({ description: 'for a lasting token, the user who has created it' }),
  ),
  state: Type.Enum(['active', 'expired']),
  created_at: Type.String(),
  expires_at: Type.String(),
  used_at: Nullable(Type.String({ description: 'a recent use, to within a day' })),
}
