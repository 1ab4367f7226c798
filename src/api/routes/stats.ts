// The API route of `shoal top`, which measures the I/O of the whole cluster.
import { Type } from 'typebox'
import { windowMsLimits } from '../../cluster/stats/stats.ts'
import { define } from '../route.ts'
import { Nullable } from './schemas.ts'

const Microseconds = Nullable(Type.Integer({ description: 'microseconds' }))

const RateSchema = Type.Object({
  iops: Type.Number(),
  bytes_per_second: Type.Integer(),
  mean_us: Microseconds,
  p99_us: Microseconds,
})

const ioFields = {
  read: RateSchema,
  write: RateSchema,
  errors_per_second: Type.Number(),
  in_flight: Type.Integer(),
}

const StatsSchema = Type.Object({
  total: Type.Object(ioFields),
  volumes: Type.Array(Type.Object({ name: Type.String(), peer: Type.String(), ...ioFields })),
  peers: Type.Array(
    Type.Object({
      name: Type.String(),
      volumes: Type.Integer(),
      ...ioFields,
      disk_write_bytes_per_second: Type.Integer(),
    }),
  ),
  disks: Type.Array(
    Type.Object({
      id: Type.Integer(),
      peer: Type.String(),
      write_bytes_per_second: Type.Integer(),
      commits_per_second: Type.Number(),
      queued: Type.Integer(),
      read_us: Microseconds,
      write_us: Microseconds,
    }),
  ),
  unreported: Type.Array(Type.String(), {
    description: 'peers that did not reply, and whose I/O is not counted',
  }),
})

const defaultWindowMs = 1_000

/** The `stats.*` routes. */
export const statsRoutes = {
  'stats.show': define(
    {
      endpoint: 'GET /v1/stats',
      summary: 'Measure the I/O of all volumes, disks and peers; the reply takes one interval',
      query: Type.Object({
        window_ms: Type.Optional(
          Type.Integer({ ...windowMsLimits, description: `default: ${defaultWindowMs}` }),
        ),
        volume: Type.Optional(
          Type.String({ description: 'list only the volume of this name; none if it is empty' }),
        ),
      }),
      reply: StatsSchema,
    },
    async ({ services, query: { window_ms = defaultWindowMs, volume } }) => {
      const stats = await services.stats.measure(window_ms)
      return { ...stats, volumes: stats.volumes.filter(one => one.name === (volume ?? one.name)) }
    },
  ),
}
