// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable, Strict } from '../../../common/schemas.ts'

/** The role of one side of a mirror. */
export const MirrorRoleSchema = Type.Enum(['primary', 'demoting', 'yielding', 'secondary'])

export const Count = Type.Integer({ minimum: 0, maximum: 2 ** 47 })

export const Id = Type.String({ pattern: '^[0-9a-f]{32}$' })

export const SummarySchema = Strict(
  {
    role: MirrorRoleSchema,
    term: Count,
    base: Nullable(Id),
    current: Nullable(Id),
  },
  'MirrorSummary',
)

export const revision = Count

/** The schema of `ReplicaReport`. */
export const ReplicaReportSchema = Model('ReplicaReport', {
  summary: SummarySchema,
  revision,
  /** The IDs of the recovery points from which this side can continue with only the changes. */
  points: Type.Array(Id),
  /**
   * When this side's newest recovery point was taken. The next field is the cluster that it takes
   * for the other side. Release 1.2 omits both.
   */
  base_ms: Type.Optional(Count),
  partner: Type.Optional(Id),
  /** Whether each volume of this side is encrypted. Release 2.0 omits it. */
  encrypted: Type.Optional(Type.Array(Type.Boolean())),
  /** Whether a commit may carry labels. Release 3.0 omits it, and would refuse such a commit. */
  takes_labels: Type.Optional(Type.Boolean()),
})

/** The schema of `BeginReply`. */
export const BeginReplySchema = Type.Object({
  revision,
  overwrites: Type.Boolean(),
  offsets: Type.Array(Nullable(Type.Integer())),
})

/** The schema of `RemoteView`. */
export const RemoteSchema = Model('Remote', {
  name: Type.String(),
  cluster_id: Type.String(),
  urls: Type.Array(Type.String()),
  mirrors: Type.Array(Type.String({ description: 'the mirrors whose other side it has' })),
})

/** The schema of `OtherSide`. */
export const OtherSideSchema = Type.Object({
  name: Type.String(),
  other_side: Type.Enum(['secondary', 'primary', 'deleted', 'unknown']),
  last_point_at: Nullable(Type.String({ description: 'the newest recovery point there' })),
})
