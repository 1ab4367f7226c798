// The schemas of the requests and views in this folder. The services derive their types from them, with
// imports of types only.

import { Type } from 'typebox'
import { Nullable } from '../../common/schemas.ts'

const Ids = Type.Array(Type.Integer({ minimum: 1 }), { maxItems: 4096 })

/** The schema of `MachineView`. */
export const MachineSchema = Type.Object({
  kernel: Type.String(),
  processor: Type.String(),
  cores: Type.Integer(),
  memory: Type.Integer({ description: 'bytes' }),
  is_virtual: Type.Boolean(),
  boot: Type.String({ description: 'changes with each boot of the machine' }),
  drives: Type.Array(
    Type.Object({
      role: Type.Enum(['disk', 'log', 'directory']),
      disk: Nullable(Type.Integer()),
      has_log: Type.Boolean({ description: 'the disk acknowledges writes from a log device' }),
      node: Type.String(),
      model: Type.String(),
      is_rotational: Type.Boolean(),
      is_zoned: Type.Boolean(),
      is_flushed: Type.Boolean({ description: 'Linux sends it flushes' }),
      has_fua: Type.Boolean(),
      cache: Type.Enum(['on', 'off', 'unknown']),
    }),
  ),
})

/** The schema of `CountersView`. All counters only grow. */
export const CountersSchema = Type.Object({
  time_us: Type.Number({ description: 'monotonic' }),
  threads: Type.Array(
    Type.Object({
      id: Type.Integer(),
      name: Type.String(),
      run_us: Type.Number(),
      wait_us: Type.Number({ description: 'spent waiting for a core' }),
    }),
  ),
  drives: Type.Array(
    Type.Object({ node: Type.String(), flushes: Type.Integer(), flush_ms: Type.Integer() }),
  ),
})

/** The schema of `LoadRequest`. */
export const LoadSchema = Type.Object({
  volume: Type.String({ description: 'a scratch volume that this peer serves' }),
  disks: Nullable(Ids),
  extents: Type.Integer({ minimum: 1, maximum: 1024, description: 'how many are used' }),
  direction: Type.Enum(['write', 'read'], { description: 'a read verifies the preceding write' }),
  block_size: Type.Enum([4096, 1048576]),
  depth: Type.Integer({ minimum: 1, maximum: 64 }),
  ms: Type.Integer({ minimum: 1, maximum: 600_000 }),
})

/** The schema of `Sample`. */
export const SampleSchema = Type.Object({
  requests: Type.Integer(),
  elapsed_us: Type.Integer(),
  p50_us: Type.Integer(),
  p99_us: Type.Integer(),
  max_us: Type.Integer(),
  wrong: Type.Integer({ description: 'reads that did not return what was written' }),
})

/** The schema of `DrillProgress`. */
export const DrillProgressSchema = Type.Object({
  boot: Type.String(),
  writer: Nullable(
    Type.Object({
      acknowledged: Type.Integer(),
      stalls: Type.Array(Type.Array(Type.Integer(), { description: 'start and duration in ms' })),
      errors: Type.Integer(),
    }),
  ),
  /** The disks that are in sync, without those that this peer has closed; null without a leader. */
  undisturbed: Nullable(Ids),
  /** The session of each of those, which changes when it is reopened, and every few seconds. */
  sessions: Type.Record(Type.String(), Type.String()),
  /** The sessions of this peer's disks that have stayed open since the drill began. */
  uninterrupted: Type.Array(Type.String()),
  was_stopped: Type.Optional(
    Type.Boolean({ description: 'the daemon that ran the writer has shut down cleanly' }),
  ),
})

/** The schema of `RequiredWrites`. */
export const RequiredWritesSchema = Type.Array(
  Type.Object({ disk: Type.Integer(), volume: Type.String(), acknowledged: Type.Integer() }),
)

const tally = {
  blocks: Type.Integer({ description: 'acknowledged blocks that were compared' }),
  lost: Type.Integer({ description: 'those that lack their last acknowledged write' }),
}

/** The schema of `Tally`. */
export const TallySchema = Type.Object(tally)

/** The schema of `ReplicaCheck`. */
export const ReplicaCheckSchema = Type.Object({
  disk: Type.Integer(),
  /**
   * How the disk was checked. With `running` it was never closed. With `missed` it was reopened
   * before its blocks could be read, or is still closed.
   */
  state: Type.Enum(['running', 'checked', 'unreadable', 'missed']),
  ...tally,
})
