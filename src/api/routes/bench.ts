// The API route of `shoal bench`.

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { patterns } from '../../common/io-pattern.ts'
import { parseSize } from '../../common/units.ts'
import { BenchSchema } from '../../services/volume/schemas.ts'
import { define } from '../route.ts'
import { Default, Name } from './schemas.ts'

/** The route that benchmarks a volume. The run stops when the client disconnects. */
export const benchRoutes = {
  'volume.bench': define(
    {
      endpoint: 'POST /v1/volumes/:name/bench',
      summary: 'Benchmark a volume that this peer serves; write patterns destroy its data',
      params: Type.Object({ name: Name }),
      body: Type.Object({
        rw: Default(Type.Enum([...patterns]), defaults.bench.rw),
        block_size: Default(
          Type.Integer({ minimum: 4096, maximum: 2 ** 22, description: 'bytes' }),
          parseSize(defaults.bench.blockSize),
        ),
        depth: Default(
          Type.Integer({ minimum: 1, maximum: 256, description: 'requests in flight' }),
          defaults.bench.depth,
        ),
        seconds: Default(
          Type.Integer({ minimum: 1, maximum: 3600 }),
          parseDuration(defaults.bench.runtime) / 1000,
        ),
      }),
      reply: BenchSchema,
    },
    ({ services, params, body, signal }) => services.bench.run(params.name, body, signal),
  ),
}
