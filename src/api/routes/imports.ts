// The API routes that import a disk image. Each starts a task.

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { imageFormats } from '../../common/image-formats.ts'
import { Secret } from '../../common/schemas.ts'
import { define } from '../route.ts'
import { Default, Encrypt, Name, OrNull } from './schemas.ts'
import { StartedTaskSchema } from './tasks.ts'

const option = (description: string) => Type.Optional(Type.Boolean({ description }))

const importFields = {
  volume: Name,
  snapshot: Type.Optional(
    Type.String({ maxLength: 255, description: 'also keep the content as this snapshot' }),
  ),
  format: Type.Optional(
    Type.Enum([...imageFormats], { description: 'after any unpacking; default: detected' }),
  ),
  checksum: Type.Optional(
    Type.String({ maxLength: 255, description: 'SHA-256 or SHA-512 of the file, in hex' }),
  ),
  encrypt: Encrypt,
  force: option('accept a raw image that seems to be truncated or packed'),
  verify: option('compare the volume with the image; default: true'),
  allow_unencrypted_files: option('store the image unencrypted, also for an encrypted volume'),
}

type Options = Partial<Record<'force' | 'verify' | 'allow_unencrypted_files', boolean>>

function optionsOf({ force = false, verify = true, allow_unencrypted_files = false }: Options) {
  return { force, verify, allow_unencrypted_files }
}

/** The `import.*` routes. */
export const importRoutes = {
  'import.download': define(
    {
      endpoint: 'POST /v1/imports',
      summary: 'Start a task that downloads a disk image, and creates a volume from it',
      body: Type.Object({
        ...importFields,
        url: Secret(Type.String({ maxLength: 8192, description: 'an http or https URL' })),
        policy: OrNull(Name),
        block_size: Default(Type.Enum([512, 4096]), defaults.blockSize),
        proxy: Type.Optional(
          Secret(
            Type.String({
              maxLength: 1024,
              description: "default: that of the daemon's environment",
            }),
          ),
        ),
        ca: Type.Optional(
          Type.String({
            maxLength: 524_288,
            description: 'the trusted certificates in PEM format',
          }),
        ),
        temp_dir: Type.Optional(
          Type.String({
            pattern: '^/',
            maxLength: 1024,
            description: 'the directory for the download; only through the local socket',
          }),
        ),
      }),
      reply: StartedTaskSchema,
    },
    ({ services, caller, body }) => {
      if (body.temp_dir !== undefined && caller.token !== null)
        throw new ShoalError('denied', 'choosing temp_dir is not allowed with a token')
      return services.imports.download({ ...body, ...optionsOf(body) }, caller)
    },
  ),
  'import.check': define(
    {
      endpoint: 'POST /v1/imports/check',
      role: 'operator',
      isReadOnly: true,
      summary: 'Check the request of an upload; a browser sees a refusal only after the whole file',
      body: Type.Object({ ...importFields, policy: Type.Optional(Name) }),
    },
    async ({ services, caller, body }) => {
      const settings = { policy: body.policy ?? null, block_size: defaults.blockSize }
      await services.imports.checkUpload({ ...body, ...optionsOf(body), ...settings }, caller)
      return null
    },
  ),
  'import.upload': define(
    {
      endpoint: 'POST /v1/imports/upload',
      role: 'operator',
      summary: 'Upload a disk image, and start a task that creates a volume from it',
      takesFile: true,
      query: Type.Object({
        ...importFields,
        policy: Type.Optional(Name),
        block_size: Type.Optional(Type.Integer({ enum: [512, 4096] })),
        file_name: Type.Optional(
          Type.String({ maxLength: 255, description: 'a hint at the format of the image' }),
        ),
      }),
      reply: StartedTaskSchema,
    },
    ({ services, caller, query, file }) => {
      const block_size: 512 | 4096 = query.block_size === 4096 ? 4096 : defaults.blockSize
      const wanted = { ...query, ...optionsOf(query), policy: query.policy ?? null, block_size }
      return services.imports.upload(wanted, file!, caller)
    },
  ),
}
