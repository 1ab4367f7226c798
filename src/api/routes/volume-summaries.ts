// The API routes that summarize volumes for the console: its tables, and the redundancy of one.

import { Type } from 'typebox'
import { FillSchema, RedundancySchema } from '../../services/volume/schemas.ts'
import { sortKeys } from '../../services/volume/search.ts'
import { VolumeSpaceSchema } from '../../services/volume/snapshots/schemas.ts'
import { define } from '../route.ts'
import { Name, Nullable } from './schemas.ts'

const RowSchema = Type.Object({
  id: Type.Integer(),
  name: Type.String(),
  state: Type.String(),
  size: Type.Integer({ description: 'bytes' }),
  used: Nullable(Type.Integer({ description: 'bytes, as measured recently' })),
  used_is_estimate: Type.Boolean({ description: 'some replicas are out of sync or did not reply' }),
  fill: Type.Optional(FillSchema),
  policy: Type.String(),
  protected: Type.Boolean(),
  peers: Type.Array(Type.String(), { description: 'where it is attached or exported' }),
  iops: Nullable(Type.Integer()),
  throughput: Nullable(Type.Integer({ description: 'bytes per second' })),
  p99_us: Nullable(Type.Number({ description: 'latency of reads or writes, whichever is higher' })),
  deleted_ms: Nullable(Type.Integer()),
  expires_ms: Nullable(Type.Integer({ description: 'when it is purged from the recycle bin' })),
})

const SnapshotRowSchema = Type.Object({
  id: Type.Integer(),
  name: Type.String({ description: 'VOLUME@SNAPSHOT' }),
  volume: Type.String(),
  used: Nullable(Type.Integer({ description: 'bytes written since the previous snapshot' })),
  exclusive: Nullable(Type.Integer({ description: 'bytes that its deletion would free' })),
  created_at: Type.String(),
  expires_at: Nullable(Type.String()),
  locked_until: Nullable(Type.String()),
  clone_count: Type.Integer(),
})

const pageFields = {
  offset: Type.Optional(Type.Integer({ minimum: 0 })),
  limit: Type.Optional(Type.Integer({ minimum: 1, maximum: 500, description: 'default: 50' })),
}

const defaultQuery = {
  match: '',
  deleted: false,
  sort: 'name',
  descending: false,
  offset: 0,
  limit: 50,
} as const

/** The routes `volume.redundancy`, `volume.snapshots`, `volume.space` and `volume.search`. */
export const volumeSummaryRoutes = {
  'volume.redundancy': define(
    {
      endpoint: 'GET /v1/volumes/:name/redundancy',
      summary: 'Show how much redundancy a volume has left, and which disks it lacks',
      params: Type.Object({ name: Name }),
      reply: RedundancySchema,
    },
    ({ services, params }) => services.volumes.redundancy(params.name),
  ),
  'volume.snapshots': define(
    {
      endpoint: 'GET /v1/volumes/:name/snapshots',
      summary: 'List one page of the snapshots of a volume, newest first, and count their clones',
      params: Type.Object({ name: Name }),
      query: Type.Object(pageFields),
      reply: Type.Object({ total: Type.Integer(), snapshots: Type.Array(SnapshotRowSchema) }),
    },
    async ({ services, params, query }) => {
      const { offset, limit } = { ...defaultQuery, ...query }
      const all = await services.snapshots.list(params.name, false, { usage: false })
      const page = await services.snapshots.measure(all.toReversed().slice(offset, offset + limit))
      const snapshots = page.map(one => ({ ...one, clone_count: one.clones.length }))
      return { total: all.length, snapshots }
    },
  ),
  'volume.space': define(
    {
      endpoint: 'GET /v1/volumes/:name/space',
      summary: 'Measure how the used space of a volume divides into live data and snapshots',
      params: Type.Object({ name: Name }),
      reply: Nullable(VolumeSpaceSchema),
    },
    ({ services, params }) => services.volumes.space(params.name),
  ),
  'volume.search': define(
    {
      endpoint: 'GET /v1/volume-search',
      summary:
        'List one sorted page of the matching volumes, with their used space and current I/O',
      query: Type.Object({
        match: Type.Optional(
          Type.String({
            minLength: 0,
            maxLength: 255,
            description: 'words that occur in the name, policy, state, peers, parent or labels',
          }),
        ),
        deleted: Type.Optional(Type.Boolean({ description: 'search the recycle bin' })),
        parent: Type.Optional(Name),
        sort: Type.Optional(Type.Enum([...sortKeys])),
        descending: Type.Optional(Type.Boolean()),
        ...pageFields,
      }),
      reply: Type.Object({
        matches: Type.Integer(),
        unmeasured: Type.Integer({ description: 'matches whose used space is not known yet' }),
        volumes: Type.Array(RowSchema),
      }),
    },
    ({ services, query }) => services.volumeSearch.find({ ...defaultQuery, ...query }),
  ),
}
