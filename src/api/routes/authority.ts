// The API routes that rotate the cluster's authority, and list what a compromised peer exposes. A rotation
// needs a local caller: with a stolen token, it would lock every client out.

import { Type } from 'typebox'
import { ExposureSchema } from '../../services/cluster/membership/schemas.ts'
import { AuthoritySchema } from '../../services/remote-api/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { Name } from './schemas.ts'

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
