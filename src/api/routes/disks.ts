// The API routes that list, add and remove disks. Draining and reweighting are placement changes
// (placement.ts), and disk checks are in scrubs.ts.

import { Type } from 'typebox'
import { peerName } from '../../data/state.ts'
import { disksAtPath, disksWithLog } from '../../disk/disks-at-path.ts'
import {
  BlockDeviceSchema,
  DiskClass,
  DiskSchema,
  StoreCount,
  WholeDrive,
} from '../../disk/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { checkRisks } from '../risks.ts'
import { define } from '../route.ts'
import { PlanSchema } from './placement.ts'
import {
  ById,
  Flag,
  Model,
  Name,
  Nullable,
  OrNull,
  RemovalQuery,
  toRemovalOptions,
} from './schemas.ts'
import { TaskId } from './tasks.ts'

const DiskRemovalQuery = Type.Object({
  ...RemovalQuery.properties,
  drive: Type.Optional(WholeDrive),
})

/** The `disk.*` routes, except for checks. */
export const diskRoutes = {
  'disk.scan': define(
    {
      endpoint: 'GET /v1/disks/candidates',
      role: 'admin',
      summary: 'List the block devices of this peer',
      reply: Type.Array(BlockDeviceSchema),
      worksWithoutCluster: true,
    },
    ({ services }) => services.disks.scan(),
  ),
  'disk.list': define(
    { endpoint: 'GET /v1/disks', summary: 'List disks', reply: Type.Array(DiskSchema) },
    ({ services }) => services.disks.list(),
  ),
  'disk.find': define(
    {
      endpoint: 'GET /v1/disks/local',
      role: 'admin',
      summary: 'List the disks in service that this peer has at a path, which may be a link',
      query: Type.Object({
        path: Name,
        divided: Type.Optional(
          Type.Boolean({ description: 'include those on partitions that Shoal has not created' }),
        ),
        log: Type.Optional(
          Type.String({ minLength: 1, description: 'list only the disk with this log device' }),
        ),
      }),
      reply: Type.Array(DiskSchema),
    },
    async ({ services, query }) => {
      const [{ peer }, all] = await Promise.all([services.membership.show(), services.disks.list()])
      const own = all.filter(one => one.peer === peer)
      const found = await disksAtPath(own, query.path, query.divided === true)
      if (query.log === undefined) return found
      return disksWithLog(await services.cluster.state(), found, query.log)
    },
  ),
  'disk.show': define(
    { endpoint: 'GET /v1/disks/:id', summary: 'Show a disk', params: ById, reply: DiskSchema },
    ({ services, params }) => services.disks.show(params.id),
  ),
  'disk.add': define(
    {
      endpoint: 'POST /v1/disks',
      isRisky: true,
      summary: 'Add a block device, partition or file on this peer as a disk',
      body: Type.Object({
        path: Name,
        size: OrNull(
          Type.Integer({ minimum: 1, description: 'bytes; the size of a file to create' }),
        ),
        class: OrNull(DiskClass),
        log: Type.Optional(
          Type.String({
            minLength: 1,
            description: 'a faster block device or file for the logs and the index; wipe covers it',
          }),
        ),
        encrypt: Type.Optional(Type.Boolean({ description: 'it needs a cluster key' })),
        wipe: Flag(),
        stores: Type.Optional(StoreCount),
        existing: Type.Optional(
          Type.Boolean({
            description: 'adopt the store of this cluster that is already on the disk',
          }),
        ),
        allow_data_loss: Type.Optional(
          Type.Boolean({ description: 'with existing: discard data that a recovery has missed' }),
        ),
        from_peer: Type.Optional(
          Type.String({
            description: 'with existing: the peer that can no longer write to the disk',
          }),
        ),
        reserve: Type.Optional(
          Type.Boolean({
            description:
              'allocate most of a new file without writing it: faster to add, slower on first write',
          }),
        ),
      }),
      reply: DiskSchema,
    },
    async ({ services, caller, body, acceptsRisks }) => {
      requireLocalCaller({ caller, services }, 'adding a disk')
      const wanted = await services.disks.additions.withDefaultStores(body)
      // A disk with data may be what a recovery waits for.
      await checkRisks(acceptsRisks || body.existing === true, async () =>
        services.placement.preview(await services.disks.additions.plan(wanted), null),
      )
      return services.disks.additions.add(wanted)
    },
  ),
  'disk.replace': define(
    {
      endpoint: 'POST /v1/disks/:id/replace',
      summary:
        'Start a task that adds a new disk on the same peer, and empties and removes this one',
      runsOn: (state, { id }) => {
        const disk = state.disks.find(one => `${one.id}` === id)
        return disk && peerName(state, disk.peer)
      },
      params: ById,
      body: Type.Object({
        path: Name,
        size: OrNull(
          Type.Integer({ minimum: 1, description: 'bytes; the size of a file to create' }),
        ),
        log: Type.Optional(Name),
        wipe: Type.Optional(Type.Boolean({ description: 'destroy the contents of the new drive' })),
        confirm: Type.Optional(
          Type.String({ description: 'the confirmation that a dry run names' }),
        ),
        dry_run: Flag(),
      }),
      reply: Type.Object({
        task: Nullable(TaskId),
        effects: Type.Array(Type.String({ description: 'completes "This will ..."' })),
        confirmation: Nullable(
          Type.String({ description: 'what the request must have in confirm' }),
        ),
        forecast: PlanSchema,
      }),
    },
    ({ services, caller, params, body }) => {
      requireLocalCaller({ caller, services }, 'adding a disk')
      const wanted = { ...body, class: null, wipe: body.wipe === true }
      return services.diskReplacements.begin(params.id, wanted)
    },
  ),
  'disk.check_add': define(
    {
      endpoint: 'POST /v1/disks/candidates/check',
      summary:
        'Check whether a path on this peer can be added as a disk, without changing anything',
      isReadOnly: true,
      body: Type.Object({ path: Name, size: OrNull(Type.Integer({ minimum: 1 })) }),
      worksWithoutCluster: true,
    },
    ({ services, caller, body }) => {
      requireLocalCaller({ caller, services }, 'adding a disk')
      return services.disks.checks.checkNew(body.path, body.size)
    },
  ),
  'disk.resize': define(
    {
      endpoint: 'POST /v1/disks/:id/resize',
      isRisky: true,
      worksWithoutQuorum: true,
      summary: 'Grow a disk of this peer into its enlarged device or file',
      params: ById,
      body: Type.Object({
        size: OrNull(
          Type.Integer({ minimum: 1, description: 'bytes; the size to extend a file to first' }),
        ),
      }),
      reply: Model('Disk', {
        ...DiskSchema.properties,
        previous_size: Type.Integer({ description: 'bytes' }),
      }),
    },
    async ({ services, params, body, acceptsRisks }) => {
      await checkRisks(acceptsRisks, async () => {
        const size = await services.disks.sizeAfterResize(params.id, body.size)
        return services.placement.preview({ type: 'disk_resize', disk: params.id, size }, null)
      })
      const disk = await services.disks.resize(params.id, body.size)
      return { ...disk, changed: disk.size > disk.previous_size }
    },
  ),
  'disk.safe_to_remove': define(
    {
      endpoint: 'GET /v1/disks/:id/safe-to-remove',
      summary: 'Check whether a disk can be removed safely, and list what would be lost',
      params: ById,
      reply: Type.Object({ safe: Type.Boolean(), reasons: Type.Array(Type.String()) }),
    },
    ({ services, params }) => services.disks.safeToRemove(params.id),
  ),
  'disk.remove': define(
    {
      endpoint: 'DELETE /v1/disks/:id',
      isRisky: true,
      worksWithoutQuorum: true,
      summary: 'Remove a disk; its data is rebuilt elsewhere, then its record is deleted',
      params: ById,
      query: DiskRemovalQuery,
      reply: DiskSchema,
    },
    async ({ services, caller, params, query, acceptsRisks }) => {
      if (query.force || query.allow_degraded)
        requireLocalCaller({ caller, services }, 'a forced removal')
      const options = { ...toRemovalOptions(query), drive: query.drive }
      await services.disks.checkRemoval(params.id, options)
      const change = {
        type: 'disk_state',
        disk: params.id,
        state: 'out',
        drive: query.drive,
      } as const
      await checkRisks(acceptsRisks, () => services.placement.preview(change, null))
      return services.disks.remove(params.id, options)
    },
  ),
  'disk.check_removal': define(
    {
      endpoint: 'GET /v1/disks/:id/removal',
      summary: 'Check whether a removal would be accepted, without changing anything',
      params: ById,
      query: DiskRemovalQuery,
    },
    ({ services, params, query }) =>
      services.disks.checkRemoval(params.id, { ...toRemovalOptions(query), drive: query.drive }),
  ),
}
