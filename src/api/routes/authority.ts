// The API routes that rotate the cluster's authority, and list what a compromised peer exposes. A rotation
// needs a local caller: with a stolen token, it would lock every client out.
import { Type } from 'typebox'
import { exposedKinds } from '../../services/cluster/membership/exposure.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { Name, Nullable } from './schemas.ts'

const AuthoritySchema = Type.Object({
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

const ExposureSchema = Type.Object({
  peer: Type.String(),
  is_member: Type.Boolean({ description: 'if false, the peer counts as a voter with disks' }),
  items: Type.Array(
    Type.Object({
      kind: Type.Enum(exposedKinds),
      knows_secret: Type.Boolean({
        description: 'if false, it could only have added or changed them',
      }),
      names: Type.Array(Type.String()),
      next: Type.String(),
    }),
  ),
})

const action = 'rotating the authority'

/** The `authority.*` routes, and `peer.exposure`. */
export const authorityRoutes = {
  'authority.show': define(
    {
      endpoint: 'GET /v1/authority',
      summary: "Show the cluster's authority, and the progress of its rotation",
      reply: AuthoritySchema,
    },
    ({ services }) => services.authority.show(),
  ),
  'authority.begin': define(
    {
      endpoint: 'POST /v1/authority/rotation',
      needsVoter: true,
      summary: 'Announce a new authority, unless one is announced already',
      reply: AuthoritySchema,
    },
    input => {
      requireLocalCaller(input, action)
      return input.services.authority.begin()
    },
  ),
  'authority.finish': define(
    {
      endpoint: 'POST /v1/authority/rotation/finish',
      needsVoter: true,
      summary: 'Switch to the announced authority, and revoke all certificates and join tokens',
      reply: AuthoritySchema,
    },
    input => {
      requireLocalCaller(input, action)
      return input.services.authority.finish()
    },
  ),
  'authority.cancel': define(
    {
      endpoint: 'DELETE /v1/authority/rotation',
      summary: 'Discard the announced authority',
      reply: AuthoritySchema,
    },
    input => {
      requireLocalCaller(input, action)
      return input.services.authority.cancel()
    },
  ),
  'peer.exposure': define(
    {
      endpoint: 'GET /v1/peers/:name/exposure',
      role: 'admin',
      summary: 'List what a compromised peer may know, or could have added',
      params: Type.Object({ name: Name }),
      reply: ExposureSchema,
    },
    ({ services, params }) => services.exposure(params.name),
  ),
}
