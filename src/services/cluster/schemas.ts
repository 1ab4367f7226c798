// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import {
  LimitsSchema,
  Model,
  Nullable,
  OvercommitLimit,
  SettingsOf,
  SnapshotLimit,
} from '../../common/schemas.ts'
import { policySettings } from '../../common/settings/policy.ts'
import { GrantSchema } from './projects/schemas.ts'
import type { DisplayState } from './views.ts'

/** The schema of `PeerView`. */
export const PeerSchema = Model('Peer', {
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
  is_unreachable: Type.Optional(
    Type.Boolean({
      description: 'set for a draining peer that has failed, which stays `draining`',
    }),
  ),
  is_client: Type.Boolean(),
  is_witness: Type.Optional(Type.Literal(true)),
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

/** The fields of `PolicyView`. */
export const policyFields = {
  name: Type.String(),
  id: Type.Integer(),
  copies: Nullable(Type.Integer({ description: 'null under erasure coding' })),
  ec: Nullable(Type.String({ description: 'the erasure code as K+M; null under replication' })),
  redundancy: Type.String({ description: 'the scheme for display, such as 3 replicas or 4+2' }),
  width: Type.Integer({ description: 'the number of replicas, or K+M shards' }),
  min_in_sync: Type.Integer(),
  failure_domain: Type.String(),
  class: Nullable(
    Type.String({ description: 'one class, or replicas per class as in flash:1,hdd:2' }),
  ),
  reads: Type.String(),
  max_per: Type.Record(Type.String(), Type.Integer()),
  labels: Type.Array(Type.String()),
  localize: Nullable(Type.String()),
  pg_count: Type.Integer(),
  pg_count_wanted: Type.Integer({
    description: 'the PG count that a new policy on these disks would get',
  }),
  deferred_min_in_sync: Nullable(
    Type.Integer({ description: 'min_in_sync rises to this once enough replicas are in sync' }),
  ),
  follows_disks: Type.Boolean({ description: 'pg_count grows automatically as disks are added' }),
  follows_peers: Type.Boolean({ description: 'copies grows to 3 as peers with disks are added' }),
  limits: LimitsSchema,
  snapshot_space_max: SnapshotLimit,
  overcommit_max: OvercommitLimit,
  compresses: Type.Boolean({ description: 'its new volumes are compressed' }),
  caches: Type.Boolean({ description: 'its new volumes use read caches' }),
  settings: SettingsOf(policySettings),
  blocks_per_extent: Type.Integer(),
  volumes: Type.Integer(),
  state: Type.Enum(['ok', 'degraded', 'blocked', 'empty']),
}
