// The read-only monitoring routes: cluster health, recent events, slow I/O requests and versions.

import { Type } from 'typebox'
import { StatusSchema } from '../../services/cluster/health/schemas.ts'
import { define } from '../route.ts'
import { Model, Nullable } from './schemas.ts'

const EventSchema = Model('Event', {
  id: Type.Integer(),
  time_ms: Type.Integer(),
  severity: Type.Enum(['info', 'warn', 'error']),
  code: Type.String(),
  message: Type.String(),
  subject: Type.String(),
})

const SlowSchema = Model('SlowRequest', {
  volume: Type.String(),
  op: Type.String(),
  offset: Type.Integer(),
  length: Type.Integer(),
  at_ms: Type.Integer(),
  total_us: Type.Integer(),
  throttled_us: Type.Optional(Type.Integer()),
  queued_us: Type.Integer(),
  first_ack_us: Type.Integer(),
  last_ack_us: Type.Integer(),
  last_disk: Type.Integer(),
  last_pg: Type.String(),
  waited_disk: Nullable(Type.Integer()),
  waited_us: Type.Integer(),
  resends: Type.Integer(),
})

/** The `status`, `event`, `slow` and `version` routes. */
export const statusRoutes = {
  'status.show': define(
    { endpoint: 'GET /v1/status', summary: 'Show cluster health', reply: StatusSchema },
    ({ services }) => services.status(),
  ),
  'event.list': define(
    {
      endpoint: 'GET /v1/events/recent',
      summary: 'List recent events, oldest first',
      query: Type.Object({
        after: Type.Optional(Type.Integer({ minimum: 0 })),
        limit: Type.Optional(Type.Integer({ minimum: 1, maximum: 1000 })),
      }),
      reply: Type.Array(EventSchema),
    },
    ({ services, caller: { prefix }, query }) =>
      services.events({ after: query.after ?? 0, limit: query.limit ?? 1000, prefix }),
  ),
  'slow.list': define(
    {
      endpoint: 'GET /v1/slow',
      summary: 'List the slowest I/O requests of this peer, by stage and member',
      query: Type.Object({ limit: Type.Optional(Type.Integer({ minimum: 1, maximum: 1000 })) }),
      reply: Type.Array(SlowSchema),
      worksWithoutCluster: true,
    },
    ({ services, query }) => services.slow(query.limit ?? 20),
  ),
  'version.show': define(
    {
      endpoint: 'GET /v1/version',
      summary: 'Show the versions of the running processes',
      reply: Type.Object({
        control: Type.String(),
        data: Nullable(Type.String()),
        protocol: Type.Integer(),
      }),
      worksWithoutCluster: true,
    },
    async ({ services }) => services.versions(),
  ),
}
