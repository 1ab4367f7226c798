// The API routes for the rebuild of a lost cluster from a backup target (docs/operating/restoring.md).

import { Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import {
  ClusterRestoreSchema,
  ConfigurationSchema,
} from '../../services/protection/backups/targets/schemas.ts'
import { define } from '../route.ts'
import { Interval, MirrorSchema, Rate } from './mirrors.ts'
import { Default, Flag, Model, Name, OrNull } from './schemas.ts'
import { TaskId } from './tasks.ts'

const cluster = Type.String({
  pattern: '^[0-9a-f]{8}$',
  description: 'the start of the ID of the lost cluster',
})

/** The routes that read a saved configuration, and rebuild its cluster. */
export const clusterRestoreRoutes = {
  'backup_target.configuration': define(
    {
      endpoint: 'GET /v1/backup-targets/:name/configurations/:cluster',
      role: 'admin',
      needsVoter: 'no_witness',
      summary: 'Read the newest configuration that a cluster has saved in a target',
      params: Type.Object({ name: Name, cluster }),
      reply: ConfigurationSchema,
    },
    async ({ services: { sites }, params }) => {
      const { mirrors, ...saved } = await sites.upkeep.configuration(params.name, params.cluster)
      return { ...saved, mirrors: await sites.adoptions.probe(mirrors) }
    },
  ),
  'cluster_restore.start': define(
    {
      endpoint: 'POST /v1/cluster-restore',
      needsVoter: 'no_witness',
      summary: 'Start or continue to rebuild a lost cluster from its configuration and backups',
      body: Type.Object({
        target: Name,
        cluster,
        first: Default(
          Type.Array(Name, { maxItems: 128, description: 'restore these before all others' }),
          [],
        ),
        policy: OrNull(Name),
        encrypt: Type.Optional(Type.Boolean({ description: 'by default, as each volume was' })),
        skip_damaged: Flag('restore what is left of damaged backups'),
        take_over: Flag('that cluster is lost, so continue its backups, mirrors and addresses'),
      }),
      reply: Model('ClusterRestore', { ...ClusterRestoreSchema.properties, task: TaskId }),
    },
    ({ services, body }) => services.sites.clusterRestores.start(body),
  ),
  'cluster_restore.show': define(
    {
      endpoint: 'GET /v1/cluster-restore',
      summary: 'Show the latest rebuild',
      reply: ClusterRestoreSchema,
    },
    async ({ services }) => {
      const record = await services.sites.clusterRestores.latest()
      if (record) return record
      throw new ShoalError('not_found', 'no rebuild was started, or it was cancelled', {
        next: 'shoal backup restore --help',
      })
    },
  ),
  'mirror.adopt': define(
    {
      endpoint: 'POST /v1/mirrors/:name/adopt',
      needsVoter: 'no_witness',
      summary: "Become the primary of a lost cluster's mirror, with its restored volumes",
      params: Type.Object({ name: Name }),
      body: Type.Object({
        target: Name,
        cluster,
        every_ms: Interval('the interval between two recovery points'),
        limit: OrNull(Rate),
        restored_from: Type.String({
          maxLength: 64,
          description: 'the time of the backups; it starts paused if the secondary is newer',
        }),
      }),
      reply: MirrorSchema,
    },
    async ({ services: { sites }, params, body }) => {
      const { mirrors } = await sites.upkeep.configuration(body.target, body.cluster)
      await sites.obligations.recordAfter(sites.adoptions.adopt(mirrors, params.name, body))
      return sites.mirrors.show(params.name)
    },
  ),
}
