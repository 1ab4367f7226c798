// The API routes for reading a backup without a restore. They carry no data: a client on the peer reads it
// from the NBD socket that they return.

import { Type } from 'typebox'
import { BackupExportSchema } from '../../services/protection/backup-exports/schemas.ts'
import { define } from '../route.ts'
import { Model, Name, OrNull } from './schemas.ts'

/** The `backup_export.*` routes. */
export const backupExportRoutes = {
  'backup_export.create': define(
    {
      endpoint: 'POST /v1/backup-exports',
      summary: 'Export a backup, by default the newest, read-only over NBD on this voter',
      body: Type.Object({
        target: Name,
        volume: Name,
        snapshot: OrNull(Name),
        mounted_at: Type.Optional(
          Type.String({
            pattern: '^/',
            maxLength: 4096,
            description:
              'the directory at which the caller mounts it; the export then ends with a reboot',
          }),
        ),
      }),
      reply: Model('BackupExport', {
        ...BackupExportSchema.properties,
        changed: Type.Boolean({ description: 'false if the export has existed before' }),
        warning: Type.Optional(Type.String({ description: 'what is doubtful about the backup' })),
      }),
    },
    ({ services, body }) => services.sites.backupExports.create(body),
  ),
  'backup_export.list': define(
    {
      endpoint: 'GET /v1/backup-exports',
      summary: 'List the exported and the mounted backups',
      reply: Type.Array(BackupExportSchema),
    },
    ({ services }) => services.sites.backupExports.list(),
  ),
  'backup_export.delete': define(
    {
      endpoint: 'DELETE /v1/backup-exports/:id',
      summary: 'End the export of a backup',
      params: Type.Object({ id: Name }),
      query: Type.Object({
        force: Type.Optional(
          Type.Boolean({ description: 'also if it has clients, or is on another peer' }),
        ),
      }),
    },
    async ({ services, params, query }) => {
      await services.sites.backupExports.remove(params.id, query.force === true)
      return null
    },
  ),
}
