// The API route of `shoal df`, and the capacity schemas that the status and policy routes share.

import { Type } from 'typebox'
import { DiskCapacitySchema, PeerLossSchema } from '../../services/cluster/capacity/schemas.ts'
import { availableFields } from '../../services/cluster/health/schemas.ts'
import { define } from '../route.ts'
import { ProjectSchema } from './projects.ts'
import { Model, Nullable } from './schemas.ts'

/** The space of one policy. Sizes are bytes as clients see them, without redundancy. */
export const PolicyCapacitySchema = Model('PolicyCapacity', {
  ...availableFields,
  redundancy: Type.String(),
  overhead: Type.Number({ description: 'bytes on disks for each byte that a client writes' }),
  provisioned: Type.Integer({ description: 'sum of the sizes of its volumes' }),
  used: Nullable(
    Type.Integer({ description: 'includes the parity of sparse rows; null if no disk replied' }),
  ),
  stored: Nullable(
    Type.Integer({ description: 'bytes on the disks, with all replicas or parity' }),
  ),
  logical: Nullable(Type.Integer({ description: '`used` before compression' })),
  used_is_estimate: Type.Boolean({ description: 'some replicas are out of sync or did not reply' }),
  peer_loss: PeerLossSchema,
})

const CapacitySchema = Model('Capacity', {
  raw: Type.Object({ total: Type.Integer(), used: Type.Integer() }),
  recycle_bin: Type.Object(
    { volumes: Type.Integer(), used: Nullable(Type.Integer()), stored: Nullable(Type.Integer()) },
    { description: 'the deleted volumes; the used space of policies and disks includes them' },
  ),
  policies: Type.Array(PolicyCapacitySchema),
  projects: Type.Array(ProjectSchema),
  disks: Type.Array(DiskCapacitySchema),
})

/** The `capacity.*` routes. */
export const capacityRoutes = {
  'capacity.show': define(
    {
      endpoint: 'GET /v1/capacity',
      summary: 'Show the used and available space of policies, projects and disks',
      reply: CapacitySchema,
    },
    async ({ services, caller }) => ({
      ...(await services.capacity.show(caller.prefix)),
      projects: await services.projects.list(caller.prefix),
    }),
  ),
}
