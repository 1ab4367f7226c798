// The API routes through which the operator manages remotes and mirrors. The handlers delegate to
// src/services/protection/mirrors.

import { Type } from 'typebox'
import { mirrorStates } from '../../services/protection/mirrors/mirror-view.ts'
import { MirrorRoleSchema, RemoteSchema } from '../../services/protection/mirrors/schemas.ts'
import { define } from '../route.ts'
import { firstRows, firstRowsFields } from './first-rows.ts'
import {
  Decrypt,
  Flag,
  keepOwedFields,
  Model,
  Name,
  Nullable,
  OrNull,
  ReleaseInterval,
  Secret,
  Strict,
} from './schemas.ts'

const centuryMs = 36_525 * 86_400_000

/** Returns the schema of an interval in ms, which must be at least one second. */
export function Interval(description: string) {
  return Type.Integer({ minimum: 1_000, maximum: centuryMs, description })
}

/** The schema of a rate limit. */
export const Rate = Type.Integer({
  minimum: 4096,
  maximum: 2 ** 40,
  description: 'compressed bytes per second',
})

/** The schema of certificates in PEM format. */
export const Certificates = Type.String({
  maxLength: 32_768,
  description: 'the certificates to trust, in PEM format; default: the public authorities',
})

/** The schema of the fields that describe the status of a background job in an API reply. */
export const jobFields = {
  peer: Nullable(Type.String({ description: 'the peer that runs the job' })),
  progress: Nullable(
    Model('Progress', { done: Type.Number(), total: Type.Number() }, { description: 'bytes' }),
  ),
  error: Nullable(
    Model(
      'Failure',
      { code: Type.String(), message: Type.String(), next: Nullable(Type.String()) },
      { description: 'why the latest attempt failed; the job retries by itself' },
    ),
  ),
}

const ByName = Type.Object({ name: Name })

const AutoYield = Type.Boolean({
  description: 'as a detached and unwritten primary, this side yields to a newer one by itself',
})

/** The schema of one side of a mirror. */
export const MirrorSchema = Model('Mirror', {
  name: Type.String(),
  role: MirrorRoleSchema,
  state: Type.Enum([...mirrorStates]),
  partner: Type.String({ description: 'the name of the other cluster' }),
  remote: Nullable(Type.String({ description: 'the remote that leads to it' })),
  remote_policy: Nullable(
    Type.String({ description: 'the policy that this side has requested for the copies' }),
  ),
  decrypt: Type.Boolean({ description: 'the copies of encrypted volumes may be unencrypted' }),
  volumes: Type.Array(Type.String()),
  every_ms: Type.Integer(),
  limit: Nullable(Type.Integer({ description: 'compressed bytes per second' })),
  keep: Type.Array(Model('RetentionTier', { period_ms: Type.Integer(), count: Type.Integer() }), {
    description: 'the retention of the points that this side receives',
  }),
  paused: Type.Boolean(),
  auto_yield: AutoYield,
  last_point: Nullable(
    Type.Object(
      { snapshot: Nullable(Type.String()), taken_at: Type.String() },
      { description: 'the newest recovery point that both sides have' },
    ),
  ),
  lag_ms: Nullable(Type.Integer({ description: 'the age of last_point' })),
  sync_pending: Type.Boolean({ description: 'a requested point has not been confirmed' }),
  handed_over: Type.Boolean({ description: 'a promotion here loses nothing' }),
  ...jobFields,
})

const change = { params: ByName, reply: MirrorSchema }

/** The routes that manage remotes, and the `mirror.*` routes. */
export const mirrorRoutes = {
  'remote.add': define(
    {
      endpoint: 'POST /v1/remotes',
      needsVoter: true,
      summary: 'Add another cluster to which mirrors can send, after checking the credentials',
      body: Type.Object({
        name: Name,
        urls: Type.Array(
          Type.String({
            maxLength: 255,
            pattern: '^https://(\\[[0-9a-fA-F:.]+\\]|[\\w.-]+):\\d{1,5}$',
          }),
          {
            minItems: 1,
            maxItems: 64,
            description: 'https://HOST:PORT of one or more of its peers',
          },
        ),
        token: Secret(
          Type.String({
            pattern: '^[!-~]{1,1024}$',
            description: 'a token with the role mirror',
          }),
        ),
        ca: OrNull(Certificates),
        replace: Flag('replace the remote of this name'),
      }),
      reply: RemoteSchema,
    },
    ({ services, body }) => services.sites.remotes.add(body),
  ),
  'remote.set': define(
    {
      endpoint: 'POST /v1/remotes/:name/ca',
      needsVoter: true,
      summary: 'Replace the certificates with which a remote is verified, after checking them',
      params: ByName,
      body: Type.Object({ ca: Certificates }),
      reply: RemoteSchema,
    },
    ({ services, params, body }) => services.sites.remotes.setCa(params.name, body.ca),
  ),
  'remote.list': define(
    { endpoint: 'GET /v1/remotes', summary: 'List the remotes', reply: Type.Array(RemoteSchema) },
    ({ services }) => services.sites.remotes.list(),
  ),
  'remote.remove': define(
    { endpoint: 'DELETE /v1/remotes/:name', summary: 'Remove a remote', params: ByName },
    async ({ services, params }) => {
      await services.sites.remotes.remove(params.name)
      return null
    },
  ),
  'mirror.create': define(
    {
      endpoint: 'POST /v1/mirrors',
      needsVoter: true,
      summary: 'Mirror volumes to a remote, as one consistent group',
      body: Type.Object({
        name: Name,
        volumes: Type.Array(Name, { minItems: 1, maxItems: 256 }),
        remote: Name,
        every_ms: Interval('the interval between two recovery points'),
        limit: OrNull(Rate),
        policy: OrNull(Name),
        decrypt: Decrypt,
      }),
      reply: MirrorSchema,
    },
    ({ services, body }) =>
      services.sites.obligations.recordAfter(services.sites.mirrors.create(body)),
  ),
  'mirror.list': define(
    {
      endpoint: 'GET /v1/mirrors',
      summary: 'List the mirrors',
      query: Type.Object(firstRowsFields),
      reply: Type.Array(MirrorSchema),
    },
    async ({ services, query }) =>
      firstRows(
        await services.sites.mirrors.list(),
        query,
        one => [one.name, one.state, one.role, one.remote, ...one.volumes],
        one => mirrorStates.indexOf(one.state),
      ),
  ),
  'mirror.show': define(
    { endpoint: 'GET /v1/mirrors/:name', summary: 'Show a mirror', ...change },
    ({ services, params }) => services.sites.mirrors.show(params.name),
  ),
  'mirror.set': define(
    {
      endpoint: 'POST /v1/mirrors/:name/settings',
      summary: 'Change the settings of this side of a mirror',
      ...change,
      body: Type.Object({
        every_ms: Type.Optional(Interval('the interval between two recovery points')),
        release: ReleaseInterval,
        limit: Type.Optional(Type.Union([Type.Literal(0), Rate], { description: '0 removes it' })),
        auto_yield: Type.Optional(AutoYield),
        decrypt: Type.Optional(
          Type.Boolean({ description: 'send encrypted volumes to unencrypted copies' }),
        ),
        keep: Type.Optional(
          Type.Array(
            Strict(
              {
                period_ms: Interval('one point is kept per period'),
                count: Type.Integer({ minimum: 1, maximum: 4096 }),
              },
              'RetentionTier',
            ),
            { minItems: 1, maxItems: 8 },
          ),
        ),
      }),
    },
    async ({ services: { sites }, params, body: { release, ...changes } }) => {
      const mirror = await sites.mirrors.set(params.name, changes)
      const giver = { schedule: mirror.name, target: `cluster ${mirror.partner}` }
      if (release) await sites.obligations.releaseIntervals(giver, mirror.volumes)
      return mirror
    },
  ),
  'mirror.sync': define(
    {
      endpoint: 'POST /v1/mirrors/:name/sync',
      role: 'operator',
      summary: 'Ask for a recovery point now; it has arrived once sync_pending is false',
      ...change,
    },
    ({ services, params }) => services.sites.mirrors.sync(params.name),
  ),
  'mirror.new_point': define(
    {
      endpoint: 'POST /v1/mirrors/:name/new-point',
      role: 'operator',
      summary: 'Give up the recovery point that is being sent, and ask for a new one',
      ...change,
    },
    ({ services, params }) => services.sites.mirrors.restartPoint(params.name),
  ),
  'mirror.pause': define(
    {
      endpoint: 'POST /v1/mirrors/:name/pause',
      role: 'operator',
      summary: 'Stop sending or receiving',
      ...change,
    },
    ({ services, params }) => services.sites.mirrors.set(params.name, { paused: true }),
  ),
  'mirror.resume': define(
    {
      endpoint: 'POST /v1/mirrors/:name/resume',
      role: 'operator',
      summary: 'Resume a paused mirror',
      ...change,
    },
    ({ services, params }) => services.sites.mirrors.set(params.name, { paused: false }),
  ),
  'mirror.demote': define(
    {
      endpoint: 'POST /v1/mirrors/:name/demote',
      summary: 'Send a last recovery point, after which the role is secondary',
      ...change,
    },
    ({ services, params }) => services.sites.mirrors.demote(params.name),
  ),
  'mirror.promote': define(
    {
      endpoint: 'POST /v1/mirrors/:name/promote',
      summary: 'Make this side the primary, at its newest complete recovery point',
      ...change,
      body: Type.Object({ force: Flag('proceed although the other side has not handed over') }),
    },
    ({ services, params, body }) => services.sites.mirrors.promote(params.name, body.force),
  ),
  'mirror.resync': define(
    {
      endpoint: 'POST /v1/mirrors/:name/resync',
      summary: 'Yield to the other primary, and keep the diverged data as snapshots',
      ...change,
    },
    ({ services, params }) => services.sites.mirrors.resync(params.name),
  ),
  'mirror.delete': define(
    {
      endpoint: 'DELETE /v1/mirrors/:name',
      summary: 'Remove this side of a mirror; complete volumes are kept',
      params: ByName,
      query: Strict(keepOwedFields),
    },
    async ({ services, params, query }) => {
      const mirror = await services.sites.mirrors.show(params.name)
      await services.sites.mirrors.delete(params.name)
      if (!query.keep_owed) await services.sites.obligations.releaseMirror(mirror)
      return null
    },
  ),
}
