// The API routes for remote access: tokens, the caller's identity and the TLS listener.

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseSignInTokenName } from '../../common/sign-in.ts'
import {
  Prefix,
  Project,
  Quota,
  RemoteApiSchema,
  Role,
  tokenFields,
} from '../../services/remote-api/schemas.ts'
import { define } from '../route.ts'
import { Default, Flag, Model, Name, Secret } from './schemas.ts'

const Lifetime = Default(
  Type.Integer({ minimum: 1_000, maximum: parseDuration(defaults.apiToken.lifetimeMax) }),
  parseDuration(defaults.apiToken.lifetime),
)

/**
 * Returns `name`, unless it has the form of a sign-in's token. Such a token stands for a user whom
 * the provider has confirmed within its lifetime.
 */
function refuseSignInName(name: string): string {
  if (!parseSignInTokenName(name)) return name
  throw new ShoalError('refused', 'only a sign-in can create or prolong a token with such a name', {
    next: 'choose another name, or have the user sign in again: shoal login',
  })
}

/** The `token.*` and `remote.*` routes. */
export const accessRoutes = {
  'token.create': define(
    {
      endpoint: 'POST /v1/tokens',
      summary: 'Create a token for the remote API; only this reply contains its secret',
      body: Type.Object({
        name: Name,
        role: Role,
        prefix: Type.Optional(Prefix),
        project: Type.Optional(Project),
        quota: Type.Optional(Quota),
        ttl_ms: Lifetime,
        lasting: Type.Optional(
          Type.Boolean({ description: "let it outlast the caller's sign-in" }),
        ),
      }),
      reply: Model('Token', { ...tokenFields, token: Secret(Type.String()) }),
    },
    ({ services, caller, body }) => {
      const { role, ttl_ms, prefix = null, project = null, quota = null } = body
      const name = refuseSignInName(body.name)
      const limits = { prefix, project, quota }
      return body.lasting
        ? services.userTokens.createLasting(name, role, ttl_ms, limits, caller)
        : services.tokens.create(name, role, ttl_ms, limits, caller)
    },
  ),
  'token.list': define(
    {
      endpoint: 'GET /v1/tokens',
      summary: 'List the tokens of the remote API',
      role: 'admin',
      reply: Type.Array(Model('Token', tokenFields)),
    },
    ({ services }) => services.tokens.list(),
  ),
  'token.renew': define(
    {
      endpoint: 'POST /v1/tokens/:name/renew',
      summary: 'Extend the life of a token, also an expired one; its secret stays the same',
      params: Type.Object({ name: Name }),
      body: Type.Object({ ttl_ms: Lifetime }),
      reply: Model('Token', tokenFields),
    },
    ({ services, caller, params, body }) =>
      services.userTokens.renew(refuseSignInName(params.name), body.ttl_ms, caller),
  ),
  'token.revoke': define(
    {
      endpoint: 'DELETE /v1/tokens/:name',
      summary: 'Revoke a token, and all tokens that descend from it',
      params: Type.Object({ name: Name }),
      reply: Type.Object({
        descendants: Type.Array(Type.String(), { description: 'the other revoked tokens' }),
      }),
    },
    async ({ services, params }) => ({ descendants: await services.tokens.revoke(params.name) }),
  ),
  'token.revoke_user': define(
    {
      endpoint: 'POST /v1/tokens/revoke-user',
      summary: "Revoke a user's sign-ins, their descendants, and the lasting tokens of that user",
      body: Type.Object({
        user: Type.String({
          maxLength: 255,
          description: 'a name, or the account in the name of a token',
        }),
        dry_run: Flag('only list the tokens, without their descendants'),
      }),
      reply: Type.Object({
        tokens: Type.Array(Type.String()),
        lasting: Type.Array(Type.String(), {
          description: 'those of them that drivers may be using',
        }),
      }),
    },
    ({ services, body }) => services.userTokens.revoke(body.user, body.dry_run),
  ),
  'token.whoami': define(
    {
      endpoint: 'GET /v1/whoami',
      summary: 'Show the name and role of the caller',
      reply: Type.Object({
        name: Type.String({ description: 'the name of the token; "(local)" on the unix socket' }),
        role: Role,
        prefix: Type.Optional(
          Type.String({ description: 'present if the token is limited to one' }),
        ),
      }),
      worksWithoutCluster: true,
    },
    async ({ caller: { token, role, prefix } }) => ({
      name: token ?? '(local)',
      role,
      ...(prefix !== null && { prefix }),
    }),
  ),
  'remote.show': define(
    {
      endpoint: 'GET /v1/remote',
      summary: 'Show where this peer serves the remote API, and the certificate of the authority',
      reply: RemoteApiSchema,
    },
    ({ services }) => services.remote.view(),
  ),
}
