// The API routes that one side of a mirror calls at the other (docs/internals/mirrors.md). They are all
// that a token with the role `mirror` permits. Only the creation of a secondary is recorded in the
// history, which a point every few minutes would fill.

import { Type } from 'typebox'
import {
  BeginReplySchema,
  Count,
  Id,
  ReplicaReportSchema,
  revision,
  SummarySchema,
} from '../../services/protection/mirrors/schemas.ts'
import { LabelsSchema } from '../../services/volume/schemas.ts'
import { define } from '../route.ts'
import { Interval } from './mirrors.ts'
import { Encrypt, Flag, Model, Name, Nullable, OrNull, Secret, Strict } from './schemas.ts'

const key = Secret(
  Type.String({
    pattern: '^[0-9a-f]{32}$',
    description: 'the secret that both sides share',
  }),
)
const ClusterSchema = Strict({ id: Id, name: Name }, 'ClusterIdentity')
/**
 * The schema of the offer of a data channel. Its ticket admits one connection on the port of the
 * remote API.
 */
export const ChannelSchema = Model('Channel', {
  ticket: Secret(Type.String()),
  host: Type.String({ description: 'a name in the certificate of the channel' }),
  ca: Type.String({ description: 'the issuer of that certificate, in PEM format' }),
})

const internal = { role: 'mirror', isReadOnly: true } as const

/** The `replica.*` routes, and the one that reports the result of a data channel. */
export const replicaRoutes = {
  'replica.identify': define(
    {
      endpoint: 'GET /v1/replicas/cluster',
      role: 'mirror',
      summary: 'Name this cluster',
      reply: ClusterSchema,
    },
    ({ services }) => services.sites.receiver.identify(),
  ),
  'replica.create': define(
    {
      endpoint: 'POST /v1/replicas',
      role: 'mirror',
      summary: 'Create the secondary of a mirror, with its volumes',
      body: Type.Object({
        key,
        name: Name,
        cluster: ClusterSchema,
        volumes: Type.Array(
          Strict({ name: Name, size: Count, block_size: Type.Enum([512, 4096]), encrypt: Encrypt }),
          { minItems: 1, maxItems: 256 },
        ),
        policy: OrNull(Name),
        every_ms: Interval('the interval between two recovery points'),
      }),
      isRepeated: ({ services, body }) => services.sites.receiver.has(body.key),
    },
    async ({ services, body, caller }) => {
      await services.sites.receiver.create(body, caller.prefix ?? '')
      return null
    },
  ),
  'replica.meet': define(
    {
      endpoint: 'POST /v1/replicas/meet',
      ...internal,
      summary: 'Exchange the roles and the newest points of the two sides',
      body: Type.Object({ key, summary: SummarySchema }),
      reply: ReplicaReportSchema,
    },
    ({ services, body }) => services.sites.receiver.meet(body.key, body.summary),
  ),
  'replica.begin': define(
    {
      endpoint: 'POST /v1/replicas/begin',
      ...internal,
      summary: 'Start or resume the transfer of a recovery point',
      body: Type.Object({
        key,
        revision,
        term: Count,
        from: Nullable(Id),
        point: Strict({ id: Id, taken_ms: Count, is_final: Type.Boolean() }),
        sizes: Type.Array(Count, { maxItems: 256 }),
        successor: Type.Optional(Id),
      }),
      reply: BeginReplySchema,
    },
    ({ services, body }) => services.sites.receiver.begin(body),
  ),
  'replica.open': define(
    {
      endpoint: 'POST /v1/replicas/open',
      ...internal,
      summary: 'Offer the data channel for one volume of the point',
      body: Type.Object({ key, revision, index: Type.Integer({ minimum: 0, maximum: 255 }) }),
      reply: ChannelSchema,
    },
    ({ services, caller, body }) =>
      services.sites.receiver.open(body, services.tokenWatch.of(caller)),
  ),
  'replica.commit': define(
    {
      endpoint: 'POST /v1/replicas/commit',
      ...internal,
      summary: 'Take the snapshots of a point that has arrived completely',
      body: Type.Object({
        key,
        revision,
        name: Type.String({
          pattern: '^mirror-[0-9]{8}-[0-9]{6}-[0-9a-f]{4}$',
          description: 'the name that the snapshots have at the sender',
        }),
        labels: Type.Optional(Type.Array(LabelsSchema, { maxItems: 256 })),
      }),
      reply: ReplicaReportSchema,
    },
    ({ services, body, signal }) => services.sites.receiver.commit(body, signal),
  ),
  'channel.wait': define(
    {
      endpoint: 'POST /v1/channels/wait',
      ...internal,
      summary:
        'Wait until the stream of a data channel has been processed, and fail if it has failed',
      body: Type.Object({
        secret: Secret(Type.String({ maxLength: 64, description: 'the ticket' })),
        broken: Flag('the client has given up'),
      }),
    },
    async ({ services, body }) => {
      await services.sites.channels.wait(body.secret, body.broken)
      return null
    },
  ),
}
