// The API routes that control the compression of volumes.

import { Type } from 'typebox'
import { CompressionSchema, VolumeSchema } from '../../services/volume/schemas.ts'
import { define } from '../route.ts'
import { Name } from './schemas.ts'

const ByName = Type.Object({ name: Name })
const DefaultSchema = Type.Object({ compresses: Type.Boolean() })

/** The routes of compression. */
export const compressionRoutes = {
  'volume.set_compression': define(
    {
      endpoint: 'POST /v1/volumes/:name/compression',
      role: 'operator',
      summary: 'Set whether the cold data of a volume is compressed',
      params: ByName,
      body: Type.Object({ compressed: Type.Boolean() }),
      reply: VolumeSchema,
    },
    ({ services, caller, params, body }) =>
      services.volumes.set(params.name, { compress: body.compressed }, caller),
  ),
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
    ({ services, params }) => services.compression.start(params.name),
  ),
  'policy.set_compression': define(
    {
      endpoint: 'POST /v1/policies/:name/compression',
      role: 'admin',
      summary: 'Set whether the new volumes of a policy are compressed',
      params: ByName,
      body: DefaultSchema,
      reply: DefaultSchema,
    },
    ({ services, params, body }) =>
      services.policies.set(params.name, { compress: body.compresses }),
  ),
}
