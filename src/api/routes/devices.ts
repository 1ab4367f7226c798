// The API routes that expose volumes on this peer, as block devices or NBD exports.

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { reservedNames } from '../../services/volume/reserved-names.ts'
import { ExportSchema, ReservedNameSchema } from '../../services/volume/schemas.ts'
import { DeviceSchema } from '../../ublk/schemas.ts'
import { isInScope } from '../access/scope.ts'
import { define } from '../route.ts'
import { firstRows, firstRowsFields } from './first-rows.ts'
import { ById, Default, Flag, Name, ReuseName } from './schemas.ts'
import { askSessions } from './shares.ts'

const attachFields = {
  takeover: Type.Optional(Type.Boolean()),
  handover_from: Type.Optional(
    Type.String({ description: 'this peer may keep the volume until either attachment ends' }),
  ),
  transient: Type.Optional(Type.Boolean({ description: 'end the attachment when the host boots' })),
}

const Force = Type.Object({ force: Type.Optional(Type.Boolean()) })

/** The `device.*` and `export.*` routes. */
export const deviceRoutes = {
  'device.list': define(
    {
      endpoint: 'GET /v1/devices',
      summary: 'List the devices and exports that this peer serves',
      reply: Type.Array(DeviceSchema),
    },
    async ({ services, caller }) =>
      (await services.devices.list()).filter(one => isInScope(caller, one.volume)),
  ),
  'device.attach': define(
    {
      endpoint: 'POST /v1/devices',
      role: 'operator',
      summary: 'Attach a volume, or VOLUME@SNAPSHOT read-only, on this peer',
      body: Type.Object({
        volume: Name,
        via: Default(Type.Enum(['auto', 'ublk', 'nbd']), defaults.via),
        read_only: Flag(),
        queues: Default(Type.Integer({ minimum: 0, maximum: 64 }), defaults.queues),
        ...attachFields,
        no_probe: Type.Optional(
          Type.Boolean({ description: "keep udev and LVM away from the device's content" }),
        ),
      }),
      reply: DeviceSchema,
    },
    async ({ services, body }) => {
      await services.releases.prepareAttach(body.volume)
      return services.devices.attach({ ...body, takeover: body.takeover === true })
    },
  ),
  'device.detach': define(
    {
      endpoint: 'DELETE /v1/devices/:volume',
      worksWithoutQuorum: true,
      role: 'operator',
      summary: 'Detach a volume from this peer',
      params: Type.Object({ volume: Name }),
      query: Force,
    },
    async ({ services, params, query }) => {
      await services.devices.detach(params.volume, query.force === true)
      return null
    },
  ),
  'export.list': define(
    {
      endpoint: 'GET /v1/exports',
      summary: 'List exports',
      query: Type.Object(firstRowsFields),
      reply: Type.Array(ExportSchema),
    },
    async ({ services, caller, query }) => {
      const visible = (await services.exports.list()).filter(one => isInScope(caller, one.volume))
      return firstRows(visible, query, one => [one.volume, one.peer])
    },
  ),
  'export.create': define(
    {
      endpoint: 'POST /v1/exports',
      role: 'operator',
      summary:
        'Export a volume or VOLUME@SNAPSHOT over NBD or vhost-user on a unix socket of this peer',
      body: Type.Object({
        volume: Name,
        kind: Default(Type.Enum(['nbd', 'vhost-user']), 'nbd'),
        ...attachFields,
        reuse_name: ReuseName,
        user: Type.Optional(
          Type.String({
            minLength: 1,
            maxLength: 256,
            description:
              'the local user, by name or ID, that may open the socket; default: the only member of export.group',
          }),
        ),
      }),
      reply: ExportSchema,
    },
    async ({ services, body }) => {
      await services.releases.prepareAttach(body.volume)
      return services.exports.create(body.volume, body.takeover === true, body)
    },
  ),
  'reserved_name.list': define(
    {
      endpoint: 'GET /v1/reserved-names',
      summary: 'List the names that are reserved for the old clients of a volume, oldest first',
      reply: Type.Array(ReservedNameSchema),
    },
    async ({ services }) => reservedNames(await services.cluster.state()),
  ),
  'reserved_name.release': define(
    {
      endpoint: 'POST /v1/reserved-names/release',
      summary: 'Let other volumes use a reserved name',
      body: Type.Object({ name: Type.String({ minLength: 1, maxLength: 1024 }) }),
    },
    ({ services, body }) => services.exports.releaseName(body.name).then(() => null),
  ),
  'export.move': define(
    {
      endpoint: 'POST /v1/export-moves',
      role: 'operator',
      summary:
        "Move another peer's NBD and vhost-user exports on unix sockets to this peer, all or none",
      body: Type.Object({
        from: Name,
        volumes: Type.Optional(
          Type.Array(Name, { minItems: 1, description: 'default: all that can move' }),
        ),
        takeover: Type.Optional(Type.Boolean({ description: 'fence that peer if it is running' })),
        dry_run: Flag('only list the exports that would move'),
      }),
      reply: Type.Object({
        exports: Type.Array(ExportSchema),
        skipped: Type.Array(Type.Object({ volume: Type.String(), reason: Type.String() })),
      }),
    },
    ({ services, caller, body }) => services.exports.mover.move({ ...body, prefix: caller.prefix }),
  ),
  'export.delete': define(
    {
      endpoint: 'DELETE /v1/exports/:id',
      worksWithoutQuorum: true,
      role: 'operator',
      summary: 'Delete an export',
      params: ById,
      query: Force,
    },
    async ({ services, caller, params, query }) => {
      const all = await services.exports.list()
      const nvme = all.find(one => one.id === params.id && one.kind === 'nvme')
      if (nvme)
        await services.nvme.delete(
          nvme.volume,
          query.force === true,
          askSessions({ services, caller }),
        )
      else await services.exports.delete(params.id, query.force === true)
      return null
    },
  ),
  'export.delete_of_volume': define(
    {
      endpoint: 'DELETE /v1/volumes/:name/export',
      worksWithoutQuorum: true,
      role: 'operator',
      summary: 'Delete the export of a volume',
      params: Type.Object({ name: Name }),
      query: Force,
      reply: ExportSchema,
    },
    async ({ services, caller, params, query }) => {
      const all = await services.exports.list()
      const nvme = all.find(one => one.volume === params.name && one.kind === 'nvme')
      if (!nvme) return services.exports.deleteOfVolume(params.name, query.force === true)
      await services.nvme.delete(
        params.name,
        query.force === true,
        askSessions({ services, caller }),
      )
      return nvme
    },
  ),
}
