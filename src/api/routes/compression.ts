// The API routes that control the compression of volumes.

import { Type } from 'typebox'
import { CompressionSchema } from '../../services/volume/schemas.ts'
import { define } from '../route.ts'
import { Name } from './schemas.ts'

const ByName = Type.Object({ name: Name })

/** The routes of compression. */
export const compressionRoutes = {
  'volume.compression': define(
    {
      endpoint: 'GET /v1/volumes/:name/compression',
      summary: 'Show the effect and the progress of the compression of a volume',
      params: ByName,
      reply: CompressionSchema,
    },
    ({ services, params }) => services.compression.show(params.name),
  ),
  'volume.compress': define(
    {
      endpoint: 'POST /v1/volumes/:name/compress',
      role: 'operator',
      summary: 'Start compressing the data of a volume without waiting for it to be cold',
      params: ByName,
      reply: CompressionSchema,
    },
    ({ services, caller, params }) =>
      services.compression.start(params.name, {
        peer: services.recordedTasks.selfId()!,
        prefix: caller.prefix,
      }),
  ),
}
