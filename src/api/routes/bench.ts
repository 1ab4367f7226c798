// The API route of `shoal bench`.
import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { patterns } from '../../common/io-pattern.ts'
import { parseSize } from '../../common/units.ts'
import { define } from '../route.ts'
import { Default, Name } from './schemas.ts'

const BenchResultSchema = Type.Object({
  requests: Type.Integer(),
  seconds: Type.Number(),
  requests_per_second: Type.Number(),
  bytes_per_second: Type.Number(),
  p50_us: Type.Integer({ description: 'median latency in microseconds' }),
  p99_us: Type.Integer(),
  p999_us: Type.Integer(),
  max_us: Type.Integer(),
})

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
      reply: BenchResultSchema,
    },
    ({ services, params, body, signal }) => services.bench.run(params.name, body, signal),
  ),
}
