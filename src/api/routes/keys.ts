// The API routes of `shoal key`. A cluster key only ever travels towards the daemon, and only from a
// local caller: with a stolen token, a rotation would void the operator's recovery file.

import { Type } from 'typebox'
import { KeySchema } from '../../state/schemas.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { define } from '../route.ts'
import { OrNull, Secret } from './schemas.ts'

const KeysSchema = Type.Array(KeySchema)

/** The content of a recovery file. */
export const KeyText = Secret(
  Type.String({ maxLength: 4096, description: 'the text of a recovery file' }),
)

/** The `key.*` routes. */
export const keyRoutes = {
  'key.list': define(
    { endpoint: 'GET /v1/keys', summary: 'List the cluster keys by ID', reply: KeysSchema },
    ({ services }) => services.keys.list(),
  ),
  'key.set': define(
    {
      endpoint: 'POST /v1/keys',
      summary: 'Create or rotate the cluster key, after saving its recovery file',
      body: Type.Object({
        key: KeyText,
        replaces: OrNull(Type.String({ description: 'the ID of the current key, if any' })),
      }),
      reply: KeysSchema,
    },
    ({ services, caller, body }) => {
      requireLocalCaller({ caller, services }, 'changing the cluster key')
      return services.keys.set(body.key, body.replaces)
    },
  ),
  'key.import': define(
    {
      endpoint: 'POST /v1/keys/import',
      worksWithoutQuorum: true,
      summary: 'Give this peer a cluster key that no running peer has',
      body: Type.Object({ key: KeyText }),
      reply: Type.Object({ id: Type.String() }),
    },
    ({ services, body }) => services.keys.import(body.key),
  ),
}
