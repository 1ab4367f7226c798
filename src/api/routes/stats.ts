// The API routes that measure the I/O of the whole cluster, for `shoal top`, and of one volume.
import { Type } from 'typebox'
import { delayCauses } from '../../services/cluster/stats/delay.ts'
import { windowMsLimits } from '../../services/cluster/stats/stats.ts'
import { define } from '../route.ts'
import { Name, Nullable } from './schemas.ts'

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

const DelaySchema = Type.Object(
  {
    cause: Type.Enum([...delayCauses], { description: 'the largest part; `disk` is a single one' }),
    limit_us: Type.Integer({ description: 'the wait at the limits of the volume' }),
    queue_us: Type.Integer({ description: 'the wait for overlapping writes, members or space' }),
    disks_us: Type.Integer({ description: 'the wait for the disks, including the network' }),
    disk: Nullable(Type.Object({ id: Type.Integer(), peer: Type.String() })),
  },
  { description: 'the mean latency by stage; only the peer that runs the head has it' },
)

const StatsSchema = Type.Object({
  total: Type.Object(ioFields),
  volumes: Type.Array(
    Type.Object({
      name: Type.String(),
      peer: Type.String(),
      ...ioFields,
      delay: Nullable(DelaySchema),
    }),
  ),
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
const WindowMs = Type.Optional(
  Type.Integer({ ...windowMsLimits, description: `default: ${defaultWindowMs}` }),
)

/** The `stats.*` routes. */
export const statsRoutes = {
  'stats.show': define(
    {
      endpoint: 'GET /v1/stats',
      summary: 'Measure the I/O of all volumes, disks and peers; the reply takes one interval',
      query: Type.Object({
        window_ms: WindowMs,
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
  'volume.io': define(
    {
      endpoint: 'GET /v1/volumes/:name/io',
      summary: 'Measure the I/O of a volume, and what it waits for; the reply takes one interval',
      params: Type.Object({ name: Name }),
      query: Type.Object({ window_ms: WindowMs }),
      reply: Type.Object({
        ...ioFields,
        delay: Nullable(DelaySchema),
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
