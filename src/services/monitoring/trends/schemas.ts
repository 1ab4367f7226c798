// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Nullable } from '../../../common/schemas.ts'
import { DelaySchema, StatsSchema } from '../../cluster/stats/schemas.ts'
import { causes } from './verdict.ts'

/** The schema of `VerdictView`. */
export const VerdictSchema = Type.Object({
  volume: Type.String(),
  cause: Type.Enum([...causes], { description: '`none` if the storage was not the cause' }),
  summary: Type.String({ description: 'one sentence, whose wording may change in any release' }),
  next: Nullable(Type.String()),
  mean_us: Nullable(Type.Integer()),
  usual_us: Nullable(Type.Integer()),
  delay: Nullable(DelaySchema),
  neighbours: Type.Array(
    Type.Object({
      name: Type.String(),
      iops: Type.Number(),
      usual_iops: Nullable(Type.Number()),
      bytes_per_second: Type.Integer(),
    }),
    { description: 'the busiest other volumes on its disks' },
  ),
  nearby_ms: Nullable(
    Type.Integer({ description: 'with `none`: the nearest minute in which the volume was slow' }),
  ),
})

/** The schema of `MinuteView`. */
export const MinuteSchema = Type.Object({
  time_ms: Type.Integer({ description: 'the start of the minute' }),
  seconds: Type.Integer({ description: 'how much of it was recorded' }),
  stats: StatsSchema,
  verdicts: Type.Array(VerdictSchema, {
    description: 'for the named volume, or else for those with the highest latency',
  }),
  slowest: Type.Array(
    Type.Object({
      volume: Type.String(),
      op: Type.String(),
      length: Type.Integer(),
      total_us: Type.Integer(),
      waited_for: Type.String({
        description: '`limit`, `queue`, `disks`, or a disk with its peer',
      }),
    }),
  ),
  tasks: Type.Array(
    Type.Object({ id: Type.String(), kind: Type.String(), message: Nullable(Type.String()) }),
  ),
  events: Type.Array(
    Type.Object({
      id: Type.Integer(),
      time_ms: Type.Integer(),
      severity: Type.Enum(['info', 'warn', 'error']),
      code: Type.String(),
      message: Type.String(),
      subject: Type.String(),
    }),
  ),
})
