// The API routes for the life cycle of volumes. The handlers delegate to src/services/volume.

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { requireRole } from '../../common/roles.ts'
import { volumeSettings } from '../../common/settings/volume.ts'
import {
  ConversionSchema,
  LabelsSchema,
  VolumeLayoutSchema,
  VolumeSchema,
} from '../../services/volume/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { narrowToScope } from '../access/scope.ts'
import { define } from '../route.ts'
import {
  Default,
  Encrypt,
  Flag,
  IfAbsent,
  listQueryFields,
  Milliseconds,
  Model,
  Name,
  Nullable,
  OrNull,
  readQueryFields,
  settingFields,
} from './schemas.ts'

/** The body of a request that changes some labels. */
export const LabelChangesSchema = Model('LabelChanges', {
  labels: Type.Record(Type.String(), Nullable(Type.String({ minLength: 0 })), {
    description: 'null removes a label; those that are not named stay',
  }),
})

const ByName = Type.Object({ name: Name })

const DeleteSnapshots = Type.Optional(
  Type.Boolean({
    description:
      'delete all snapshots first, also those of mirrors and backups; needs the role admin',
  }),
)

const RecoverySchema = Type.Object({
  plan: Type.String({ description: 'identifies this exact loss; pass it as `accept` to proceed' }),
  groups: Type.Integer({
    description: 'PGs that would continue from stale replicas or too few shards',
  }),
  coded: Type.Integer({
    description: 'those that are erasure-coded: their lost blocks fail to read, or revert',
  }),
  stale: Type.Integer({ description: 'those without any current member: their blocks may revert' }),
  rebuilding: Type.Integer({ description: 'PGs that an earlier recovery is still rebuilding' }),
  hopeless: Type.Integer({ description: 'PGs with no replica to recover from' }),
  refused: Type.Integer(),
  ranges: Type.Array(Model('Range', { offset: Type.Integer(), length: Type.Integer() })),
  old_bytes: Type.Integer(),
  others: Type.Array(Type.String()),
  newer: Type.Array(Type.Integer(), { description: 'offline disks that hold newer replicas' }),
})

/** The `volume.*` routes, except for deletion, scrubs and benchmarks. */
export const volumeRoutes = {
  'volume.list': define(
    {
      endpoint: 'GET /v1/volumes',
      summary: 'List volumes by ID, all at once or in pages',
      query: Type.Object({
        ...listQueryFields,
        active: Type.Optional(Type.Boolean({ description: 'omit volumes that were purged' })),
      }),
      reply: Type.Array(VolumeSchema),
    },
    ({ services, caller, query }) => services.volumes.list(narrowToScope(caller, query)),
  ),
  'volume.show': define(
    {
      endpoint: 'GET /v1/volumes/:name',
      summary: 'Show a volume',
      params: ByName,
      query: Type.Object(readQueryFields),
      reply: VolumeSchema,
    },
    ({ services, params, query }) => services.volumes.show(params.name, query.usage !== false),
  ),
  'volume.layout': define(
    {
      endpoint: 'GET /v1/volumes/:name/layout',
      summary: 'Show which disks hold the data of a volume',
      params: ByName,
      reply: VolumeLayoutSchema,
    },
    ({ services, params }) => services.volumes.layout(params.name),
  ),
  'volume.blank': define(
    {
      endpoint: 'GET /v1/volumes/:name/blank',
      summary: 'Check whether a volume holds no data, so that formatting it loses nothing',
      params: ByName,
      reply: Type.Object({ blank: Type.Boolean() }),
    },
    async ({ services, params: { name }, signal }) => ({
      blank: await ((await services.isRestricted())
        ? services.transfers.isBlank(name, signal)
        : services.volumes.isBlank(name)),
    }),
  ),
  'volume.create': define(
    {
      endpoint: 'POST /v1/volumes',
      onlyAdds: true,
      role: 'operator',
      summary: 'Create a volume',
      body: Type.Object({
        name: Type.String(),
        size: Type.Integer({ description: 'bytes' }),
        policy: OrNull(Type.String()),
        block_size: Default(Type.Enum([512, 4096]), defaults.blockSize),
        encrypt: Encrypt,
        ...settingFields(volumeSettings),
        labels: Type.Optional(LabelsSchema),
        if_absent: IfAbsent,
      }),
      reply: VolumeSchema,
    },
    ({ services, caller, body }) =>
      services.policies.withDefault(body.policy, () => services.volumes.create(body, caller)),
  ),
  'volume.set': define(
    {
      endpoint: 'POST /v1/volumes/:name/settings',
      role: 'operator',
      summary: 'Change any settings and labels of a volume, all or none',
      params: ByName,
      body: Type.Object({
        ...settingFields(volumeSettings),
        labels: Type.Optional(LabelChangesSchema.properties.labels),
        keep_ms: Type.Optional(
          Nullable(Milliseconds('purge a clone after this time from now, or with null never')),
        ),
      }),
      reply: VolumeSchema,
    },
    async ({ services, caller, params, body }) => {
      const volume = await services.volumes.set(params.name, body, caller)
      if (body.activate !== undefined) await services.devices.followChange()
      return volume
    },
  ),
  'volume.encrypt': define(
    {
      endpoint: 'POST /v1/volumes/:name/encryption',
      role: 'operator',
      summary: 'Start to encrypt a volume in the background, or to give it a new key',
      params: ByName,
      body: Type.Object({
        rekey: Flag('replace the key of a volume that is encrypted already'),
        dry_run: Flag('only check the change'),
        delete_snapshots: DeleteSnapshots,
      }),
      reply: ConversionSchema,
    },
    ({ services, caller, params, body }) => {
      if (body.delete_snapshots) requireRole(caller, 'admin', 'deleting all snapshots of a volume')
      return services.conversions.encrypt(params.name, body.rekey, {
        ...body,
        prefix: caller.prefix,
      })
    },
  ),
  'volume.fence': define(
    {
      endpoint: 'POST /v1/volumes/:name/fence',
      role: 'operator',
      summary: 'End the attachment of one peer, and wait until none of its writes can take effect',
      params: ByName,
      body: Type.Object({
        peer: Type.String(),
        if_attached: Default(
          Type.Boolean({ description: 'succeed if the peer has no attachment' }),
          false,
        ),
        timeout_ms: Default(Type.Integer({ minimum: 0, maximum: 3_600_000 }), 30_000),
        by: Type.Optional(
          Type.String({ description: 'fail if this peer has itself been fenced from the volume' }),
        ),
      }),
      reply: VolumeSchema,
    },
    ({ services, params, body }) => services.volumes.fence(params.name, body),
  ),
  'volume.release': define(
    {
      endpoint: 'POST /v1/volumes/:name/release',
      role: 'operator',
      summary:
        'Ensure that a peer no longer uses a volume: detach it there, or else fence the peer',
      params: ByName,
      body: Type.Object({
        peer: OrNull(Type.String({ description: 'by default the peer that runs the request' })),
        force: Flag('fence the peer even if it is reachable and the volume is in use there'),
      }),
      reply: Type.Object({ outcome: Type.Enum(['absent', 'detached', 'fenced']) }),
    },
    async ({ services, caller, params, body, signal }) => ({
      outcome: await services.releases.release(params.name, body, caller, signal),
    }),
  ),
  'volume.label': define(
    {
      endpoint: 'POST /v1/volumes/:name/labels',
      role: 'operator',
      summary: 'Set or remove labels of a volume',
      params: ByName,
      body: LabelChangesSchema,
      reply: VolumeSchema,
    },
    ({ services, params, body }) => services.volumes.setLabels(params.name, body.labels),
  ),
  'volume.resize': define(
    {
      endpoint: 'POST /v1/volumes/:name/resize',
      role: 'operator',
      summary: 'Grow a volume',
      params: ByName,
      body: Type.Object({
        size: Type.Integer({ description: 'bytes' }),
        if_size: Type.Optional(
          Type.Integer({ description: 'fail with `conflict` unless this is the present size' }),
        ),
      }),
      reply: VolumeSchema,
    },
    ({ services, params, body }) => services.volumes.resize(params.name, body.size, body.if_size),
  ),
  'volume.shrink': define(
    {
      endpoint: 'POST /v1/volumes/:name/shrink',
      role: 'operator',
      summary: 'Give back the end of a volume that is not in use, if it holds no data',
      params: ByName,
      body: Type.Object({
        size: Type.Integer({ description: 'bytes' }),
        force: Type.Optional(
          Type.Boolean({ description: 'shrink even if the format of the content is unknown' }),
        ),
      }),
      reply: VolumeSchema,
    },
    async ({ services, params, body, signal }) => {
      const shrunk = await services.shrink({
        name: params.name,
        size: body.size,
        force: body.force === true,
        signal,
      })
      return services.volumes.view(shrunk, false)
    },
  ),
  'volume.rename': define(
    {
      endpoint: 'POST /v1/volumes/:name/rename',
      role: 'operator',
      summary: 'Rename a volume',
      params: ByName,
      body: Model('VolumeRenameRequest', {
        name: Type.String(),
        force: Type.Optional(
          Type.Boolean({ description: 'rename even if the volume is exported or attached' }),
        ),
      }),
      reply: VolumeSchema,
    },
    async ({ services, params, body }) => {
      const volume = await services.volumes.rename(params.name, body.name, body.force === true)
      if (body.force) await services.devices.followChange()
      return volume
    },
  ),
  'volume.set_policy': define(
    {
      endpoint: 'POST /v1/volumes/:name/policy',
      role: 'operator',
      summary: 'Start moving a volume in use to another policy; a weaker one requires an admin',
      params: ByName,
      body: Type.Object({
        policy: Type.String(),
        dry_run: Flag(),
        delete_snapshots: DeleteSnapshots,
      }),
      reply: ConversionSchema,
    },
    async ({ services, caller, params, body }) => {
      if (await services.conversions.reducesRedundancy(params.name, body.policy))
        requireRole(caller, 'admin', 'moving a volume to a weaker policy')
      if (body.delete_snapshots) requireRole(caller, 'admin', 'deleting all snapshots of a volume')
      return services.conversions.start(params.name, body.policy, {
        ...body,
        prefix: caller.prefix,
      })
    },
  ),
  'volume.recover': define(
    {
      endpoint: 'POST /v1/volumes/:name/recover',
      summary:
        'Plan or perform the recovery of a volume from stale replicas after the newest are lost',
      params: ByName,
      body: Model('RecoveryRequest', {
        accept: OrNull(
          Type.String({
            description: 'the `plan` of an earlier reply; without it, only the plan is computed',
          }),
        ),
        restored: Type.Optional(
          Type.Boolean({
            description:
              'the peer of the only replica left was restored, so its data may be outdated',
          }),
        ),
      }),
      reply: RecoverySchema,
    },
    ({ services, caller, params, body }) => {
      if (body.accept !== null)
        requireLocalCaller({ caller, services }, 'accepting the loss of data')
      return services.volumes.recover(params.name, body.accept, body.restored ?? false)
    },
  ),
}
