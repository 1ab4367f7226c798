// The API routes that manage the read cache of a peer.

import { Type } from 'typebox'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { Flag, Model, Name, Nullable, OrNull } from './schemas.ts'

const CacheSchema = Model(
  'Cache',
  {
    path: Type.String(),
    state: Type.Enum(['opening', 'active', 'failed']),
    reason: Nullable(Type.String({ description: 'why it has failed' })),
    size: Type.Integer({ description: 'bytes' }),
    capacity: Type.Integer({ description: 'bytes that can hold blocks; memory may limit them' }),
    used: Type.Integer({ description: 'bytes' }),
    hits: Type.Integer({ description: 'lookups that found all of their blocks' }),
    misses: Type.Integer(),
    written: Type.Integer({ description: 'bytes' }),
  },
  { description: 'the figures are 0 unless it is active, and count from its opening' },
)

/** The routes of the read cache. */
export const cacheRoutes = {
  'cache.show': define(
    { endpoint: 'GET /v1/cache', summary: 'Show the read cache of this peer', reply: CacheSchema },
    ({ services }) => services.cache.show(),
  ),
  'cache.add': define(
    {
      endpoint: 'POST /v1/cache',
      summary: 'Use a block device, partition or file as the read cache of this peer',
      body: Type.Object({
        path: Name,
        size: OrNull(
          Type.Integer({ minimum: 1, description: 'bytes; the size of a file to create' }),
        ),
        wipe: Flag(),
      }),
      reply: CacheSchema,
    },
    ({ services, caller, body }) => {
      requireLocalCaller({ caller, services }, 'adding a cache')
      return services.cache.add(body)
    },
  ),
  'cache.remove': define(
    {
      endpoint: 'DELETE /v1/cache',
      worksWithoutQuorum: true,
      summary: 'Stop using the read cache of this peer',
      reply: CacheSchema,
    },
    ({ services }) => services.cache.remove(),
  ),
}
