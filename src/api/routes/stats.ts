// The API routes that measure the I/O of the whole cluster, for `shoal top`, and of one volume.

import { Type } from 'typebox'
import {
  DelaySchema,
  ioFields,
  LimitingThreadSchema,
  StatsSchema,
} from '../../services/cluster/stats/schemas.ts'
import { windowMsLimits } from '../../services/cluster/stats/stats.ts'
import { define } from '../route.ts'
import { Name, Nullable } from './schemas.ts'

const defaultWindowMs = 1_000
const WindowMs = Type.Optional(
  Type.Integer({ ...windowMsLimits, description: `default: ${defaultWindowMs}` }),
)

/** The `stats.*` routes. */
export const statsRoutes = {
  'stats.show': define(
    {
      endpoint: 'GET /v1/stats',
      summary:
        'Measure the I/O of all volumes, projects, disks and peers; the reply takes one interval',
      query: Type.Object({
        window_ms: WindowMs,
        volume: Type.Optional(
          Type.String({
            minLength: 0,
            description: 'list only the volume of this name; none if it is empty',
          }),
        ),
      }),
      reply: StatsSchema,
    },
    async ({ services, caller, query: { window_ms = defaultWindowMs, volume } }) => {
      const stats = await services.stats.measure(window_ms, caller.prefix)
      return { ...stats, volumes: stats.volumes.filter(one => one.name === (volume ?? one.name)) }
    },
  ),
  'volume.io': define(
    {
      endpoint: 'GET /v1/volumes/:name/io',
      summary: 'Measure the I/O of a volume, and what it waits for; the reply takes one interval',
      params: Type.Object({ name: Name }),
      query: Type.Object({ window_ms: WindowMs }),
      reply: Type.Object({
        ...ioFields,
        delay: Nullable(DelaySchema),
        thread: Nullable(LimitingThreadSchema),
        disk_write_us: Nullable(
          Type.Integer({
            description: 'the median latency of small writes on `delay.disk` itself',
          }),
        ),
        unreported: Type.Array(Type.String()),
      }),
    },
    async ({ services, params, query: { window_ms = defaultWindowMs } }) => {
      const io = await services.stats.measureVolume(params.name, window_ms)
      const disks = io.delay?.disk ? await services.disks.list() : []
      const awaited = disks.find(one => one.id === io.delay?.disk?.id)
      return { ...io, disk_write_us: awaited?.write_us ?? null }
    },
  ),
}
