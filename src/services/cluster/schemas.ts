// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Nullable } from '../../common/schemas.ts'
import { GrantSchema } from './projects/schemas.ts'
import type { DisplayState } from './views.ts'

/** The schema of `PeerView`. */
export const PeerSchema = Type.Object({
  name: Type.String(),
  id: Type.Integer(),
  state: Type.Unsafe<DisplayState>(Type.String()),
  addresses: Type.Array(Type.String()),
  rack: Type.String(),
  zone: Type.String(),
  disks: Type.Integer(),
  /** Number of replicas on its disks. `only_copies` counts those that are the last one in sync. */
  groups: Type.Integer(),
  only_copies: Type.Integer({ description: 'PGs whose only in-sync replica is here' }),
  out_of_sync: Type.Integer({ description: 'PGs whose replica here is not in sync' }),
  is_client: Type.Boolean(),
  grants: Type.Optional(
    Type.Array(GrantSchema, { description: 'present if the peer is a restricted client' }),
  ),
  is_voter: Type.Boolean(),
  is_leader: Type.Boolean(),
  version: Type.Optional(
    Nullable(Type.String({ description: 'of its data process, as last reported' })),
  ),
  newest_change: Type.Optional(
    Nullable(
      Type.Object({
        index: Type.Integer({ description: 'the last log entry that the peer has applied' }),
        source: Type.Enum(['raft', 'gossip', 'poll']),
        delay_ms: Nullable(Type.Integer({ description: 'from its proposal until then' })),
      }),
    ),
  ),
  public_key: Type.String(),
  joined_at: Type.String(),
  /** End of the announced maintenance window, if any. */
  maintenance_until: Nullable(Type.String()),
})
