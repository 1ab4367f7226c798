// The API routes that delete, restore, purge and protect volumes. Whatever makes a deletion final,
// or ends a protection, is reserved for administrators.

import { Type } from 'typebox'
import { requireRole } from '../../common/roles.ts'
import { DeletedVolumeSchema, VolumeSchema } from '../../services/volume/schemas.ts'
import { isInScope } from '../access/scope.ts'
import { refuseSelectingLabels } from '../access/scope-leaks.ts'
import { define } from '../route.ts'
import { Name, Nullable, OrNull } from './schemas.ts'

const ByName = Type.Object({ name: Name })

/** The routes of the recycle bin. */
export const recycleBinRoutes = {
  'volume.delete': define(
    {
      endpoint: 'DELETE /v1/volumes/:name',
      role: 'operator',
      summary:
        'Move a volume with its snapshots to the recycle bin; the reply is null if it was purged',
      params: ByName,
      query: Type.Object({
        purge: Type.Optional(
          Type.Boolean({ description: 'delete it permanently; requires the role admin' }),
        ),
        keep_snapshots: Type.Optional(
          Type.Boolean({ description: 'its snapshots stay usable, as NAME~ID@SNAPSHOT' }),
        ),
      }),
      reply: Nullable(DeletedVolumeSchema),
    },
    ({ services, caller, params, query }) => {
      if (query.purge) requireRole(caller, 'admin', 'purging a volume')
      return services.recycleBin.delete(
        params.name,
        query.purge === true,
        query.keep_snapshots === true,
      )
    },
  ),
  'volume.list_deleted': define(
    {
      endpoint: 'GET /v1/deleted-volumes',
      summary: 'List the volumes in the recycle bin',
      reply: Type.Array(DeletedVolumeSchema),
    },
    async ({ services, caller }) =>
      (await services.recycleBin.list()).filter(one => isInScope(caller, one.name)),
  ),
  'volume.show_deleted': define(
    {
      endpoint: 'GET /v1/deleted-volumes/:name',
      summary: 'Show a volume in the recycle bin',
      params: ByName,
      reply: DeletedVolumeSchema,
    },
    ({ services, params }) => services.recycleBin.show(params.name),
  ),
  'volume.restore': define(
    {
      endpoint: 'POST /v1/deleted-volumes/:name/restore',
      role: 'operator',
      summary: 'Take a volume out of the recycle bin',
      params: ByName,
      body: Type.Object({
        name: OrNull(Type.String({ description: 'the new name; by default the former one' })),
        thin: Type.Optional(Type.Boolean({ description: 'let a thick volume reserve no space' })),
      }),
      reply: VolumeSchema,
    },
    async ({ services: { recycleBin, volumes }, caller, params, body }) => {
      // A restore sets the labels of the volume again.
      if (caller.prefix !== null) refuseSelectingLabels(caller, await recycleBin.show(params.name))
      return volumes.view(await recycleBin.restore(params.name, body.name, body.thin))
    },
  ),
  'volume.purge': define(
    {
      endpoint: 'DELETE /v1/deleted-volumes/:name',
      summary: 'Permanently delete a volume in the recycle bin, and free its space',
      params: ByName,
      reply: DeletedVolumeSchema,
    },
    ({ services, params }) => services.recycleBin.purge(params.name),
  ),
}
