// The API routes for backup targets. The handlers delegate to src/services/protection/backups/targets.

import { Type } from 'typebox'
import { defaultVerification } from '../../services/protection/backups/targets/default-verification.ts'
import { TargetSchema } from '../../services/protection/backups/targets/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { Certificates, Interval, Rate } from './mirrors.ts'
import { Flag, Model, Name, Nullable, OrNull, Secret } from './schemas.ts'

const Text = Type.String({ minLength: 1, maxLength: 255 })

/** The fields of a request that say how an S3 service is reached. */
export const bucketFields = {
  endpoint: OrNull(Text),
  region: OrNull(Type.String({ pattern: '^[a-z0-9-]{1,63}$' })),
  ca: OrNull(Certificates),
  access_key_id: OrNull(Secret(Type.String({ pattern: '^[!-~]{1,255}$' }))),
  secret_access_key: OrNull(Secret(Text)),
  peer_credentials: Type.Optional(
    Type.Boolean({
      description: "use the credentials that each voter's daemon finds, as AWS's tools do",
    }),
  ),
  proxy: Type.Optional(
    Secret(Type.String({ maxLength: 255, description: 'the URL of an HTTP proxy' })),
  ),
  virtual_hosted: Type.Optional(
    Type.Boolean({ description: 'put the bucket before the host of the endpoint' }),
  ),
}

const keyFields = {
  key: OrNull(
    Secret(Type.String({ maxLength: 4096, description: 'an age identity, which encrypts' })),
  ),
  encrypt: Type.Optional(
    Type.Boolean({ description: 'false declines a key, which a new target otherwise needs' }),
  ),
}

/** The `backup_target.*` routes. */
export const backupTargetRoutes = {
  'backup_target.add': define(
    {
      endpoint: 'POST /v1/backup-targets',
      needsVoter: 'no_witness',
      summary: 'Add a bucket or a directory for backups, after checking the access and the key',
      body: Type.Object({
        name: Name,
        url: Type.String({
          maxLength: 255,
          description: 's3://BUCKET/PREFIX or file:///DIRECTORY',
        }),
        ...bucketFields,
        ...keyFields,
        lock_ms: Type.Optional(
          Nullable(
            Interval(
              'lock the backups that are kept for this long after each backup; by default, as the replaced target did',
            ),
          ),
        ),
        as_of: Type.Optional(
          Type.String({
            maxLength: 64,
            description: 'show the bucket as it was at this time, in RFC 3339 format',
          }),
        ),
        replace: Flag('replace the target of this name'),
        forget_key: Type.Optional(
          Type.Boolean({
            description:
              'let the replacement have another key or none, although the earlier backups need the old one',
          }),
        ),
      }),
      reply: TargetSchema,
    },
    async input => {
      if (input.body.url.startsWith('file:')) requireLocalCaller(input, 'adding a directory')
      // They would be sent to an endpoint of the caller's choice.
      if (input.body.peer_credentials)
        requireLocalCaller(input, 'using the credentials of the peers')
      return input.services.sites.targets.add(input.body)
    },
  ),
  'backup_target.set': define(
    {
      endpoint: 'POST /v1/backup-targets/:name/key',
      needsVoter: 'no_witness',
      summary: 'Give a backup target without a key one, or decline that',
      params: Type.Object({ name: Name }),
      body: Type.Object(keyFields),
      reply: Model('BackupTarget', {
        ...TargetSchema.properties,
        earlier: Nullable(
          Type.String({ description: 'the target that has the backups from before the key' }),
        ),
      }),
    },
    async input => {
      const { targets } = input.services.sites
      const { name } = input.params
      const { url = '' } = (await targets.list()).find(one => one.name === name) ?? {}
      if (input.body.key !== null && url.startsWith('file:'))
        requireLocalCaller(input, 'adding a directory')
      return targets.setKey(name, input.body)
    },
  ),
  'backup_target.list': define(
    {
      endpoint: 'GET /v1/backup-targets',
      summary: 'List the backup targets',
      reply: Type.Array(TargetSchema),
    },
    ({ services }) => services.sites.targets.list(),
  ),
  'backup_target.remove': define(
    {
      endpoint: 'DELETE /v1/backup-targets/:name',
      summary: 'Forget a backup target, and leave its objects',
      params: Type.Object({ name: Name }),
    },
    async ({ services, params }) => {
      await services.sites.targets.remove(params.name)
      return null
    },
  ),
  'backup_target.verify': define(
    {
      endpoint: 'POST /v1/backup-targets/:name/verification',
      summary: 'Verify all backups in a target periodically, or end that',
      params: Type.Object({ name: Name }),
      body: Type.Object({
        every_ms: Nullable(Interval('the interval between two passes; null ends them')),
        limit: OrNull(Rate),
        restores: Flag('also restore the newest backup of each volume into a scratch volume'),
      }),
    },
    async ({ services, params, body: { every_ms, limit, restores } }) => {
      const schedule =
        every_ms === null ? null : { every_ms, limit: limit ?? defaultVerification.limit, restores }
      await services.sites.verifier.schedule(params.name, schedule)
      return null
    },
  ),
}
