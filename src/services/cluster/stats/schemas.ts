// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable } from '../../../common/schemas.ts'
import { delayCauses } from './delay.ts'

/** The schema of `Delay`. */
export const DelaySchema = Model(
  'Delay',
  {
    cause: Type.Enum([...delayCauses], { description: 'the largest part; `disk` is a single one' }),
    limit_us: Type.Integer({ description: 'the wait at the limits of the volume' }),
    queue_us: Type.Integer({ description: 'the wait for overlapping writes, members or space' }),
    disks_us: Type.Integer({ description: 'the wait for the disks, including the network' }),
    disk: Nullable(Type.Object({ id: Type.Integer(), peer: Type.String() })),
  },
  { description: 'the mean latency by stage; only the peer that runs the head has it' },
)

/** The schema of `LimitingThread`. */
export const LimitingThreadSchema = Type.Object(
  {
    peer: Type.String(),
    thread: Type.String({ description: 'its name in `top -H`, such as `io-2` or `store-d5`' }),
    running: Type.Number({ description: 'the share of the time in which it has run' }),
    waiting: Type.Number({ description: 'the share in which it has waited for a core' }),
  },
  { description: 'the thread without reserve that limits a deep queue' },
)

const Microseconds = Nullable(Type.Integer({ description: 'microseconds' }))

/** The schema of `Rate`. */
export const RateSchema = Model('IoRate', {
  iops: Type.Number(),
  bytes_per_second: Type.Integer(),
  mean_us: Microseconds,
  /**
   * The 99th percentile of the latency. It is interpolated in buckets whose bounds double, so it
   * can be off by up to a factor of two.
   */
  p99_us: Microseconds,
})

/** The fields of `Io`. */
export const ioFields = {
  read: RateSchema,
  write: RateSchema,
  errors_per_second: Type.Number(),
  in_flight: Type.Integer(),
}

/** The schema of `DiskLoad`. */
export const DiskLoadSchema = Model('DiskLoad', {
  id: Type.Integer(),
  peer: Type.String(),
  write_bytes_per_second: Type.Integer(),
  commits_per_second: Type.Number(),
  queued: Type.Integer(),
  read_us: Microseconds,
  write_us: Microseconds,
})

/** The schema of `StatsView`. */
export const StatsSchema = Model('Stats', {
  total: Model('Io', ioFields),
  volumes: Type.Array(
    Type.Object({
      name: Type.String(),
      peer: Type.String(),
      ...ioFields,
      delay: Nullable(DelaySchema),
    }),
  ),
  projects: Type.Array(Type.Object({ name: Type.String(), volumes: Type.Integer(), ...ioFields })),
  peers: Type.Array(
    Type.Object({
      name: Type.String(),
      volumes: Type.Integer(),
      ...ioFields,
      disk_write_bytes_per_second: Type.Integer(),
    }),
  ),
  disks: Type.Array(DiskLoadSchema),
  unreported: Type.Array(Type.String(), {
    description: 'peers that did not reply, and whose I/O is not counted',
  }),
})
