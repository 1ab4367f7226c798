// The API routes that delete, restore, purge and protect volumes. Whatever makes a deletion final,
// or ends a protection, is reserved for administrators, except for disposable volumes.

import { Type } from 'typebox'
import { type Caller, requireRole } from '../../common/roles.ts'
import type { ClusterState } from '../../data/state.ts'
import { volumeNamed } from '../../data/state-delta.ts'
import { DeletedVolumeSchema, VolumeSchema } from '../../services/volume/schemas.ts'
import { isDisposable } from '../../state/documents/disposable.ts'
import { findVolume } from '../../state/lookups.ts'
import { isInScope } from '../access/scope.ts'
import { refuseSelectingLabels } from '../access/scope-leaks.ts'
import { define } from '../route.ts'
import { Name, Nullable, OrNull } from './schemas.ts'

const ByName = Type.Object({ name: Name })

const deletionFields = {
  purge: Type.Optional(
    Type.Boolean({
      description: 'delete permanently; requires the role admin, unless the policy is disposable',
    }),
  ),
  keep_snapshots: Type.Optional(
    Type.Boolean({ description: 'the snapshots stay usable, as NAME~ID@SNAPSHOT' }),
  ),
}

/** @throws ShoalError `denied` unless the caller is an admin, or all the volumes are disposable. */
function requirePurging(state: ClusterState, caller: Caller, names: readonly string[]): void {
  const isPurgeable = (name: string) =>
    volumeNamed(state, name) !== undefined && isDisposable(state, findVolume(state, name))
  if (!names.every(isPurgeable)) requireRole(caller, 'admin', 'purging a volume')
}

/** The routes of the recycle bin. */
export const recycleBinRoutes = {
  'volume.delete': define(
    {
      endpoint: 'DELETE /v1/volumes/:name',
      role: 'operator',
      summary:
        'Move a volume with its snapshots to the recycle bin; the reply is null if it was purged',
      params: ByName,
      query: Type.Object(deletionFields),
      reply: Nullable(DeletedVolumeSchema),
    },
    async ({ services, caller, params, query }) => {
      if (query.purge) requirePurging(await services.cluster.state(), caller, [params.name])
      return services.recycleBin.delete(
        params.name,
        query.purge === true,
        query.keep_snapshots === true,
      )
    },
  ),
  'volume.delete_several': define(
    {
      endpoint: 'POST /v1/volumes/delete',
      role: 'operator',
      summary: 'Move volumes with their snapshots to the recycle bin, all or none',
      body: Type.Object({
        volumes: Type.Array(Name, { minItems: 1, maxItems: 1_000 }),
        ...deletionFields,
      }),
      reply: Type.Array(DeletedVolumeSchema, { description: 'those that were not purged' }),
    },
    async ({ services, caller, body: { volumes, purge = false, keep_snapshots } }) => {
      if (purge) requirePurging(await services.cluster.state(), caller, volumes)
      const entries = await services.recycleBin.deleteAll(volumes, purge, keep_snapshots)
      return entries.filter(one => one !== null)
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
