// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import { Model, Nullable, Secret } from '../../../common/schemas.ts'

export const Strings = Type.Array(Type.String())

export const ChapMode = Type.Enum(['none', 'one_way', 'mutual'])

/** The fields of `HostView`. */
export const hostFields = {
  name: Type.String(),
  initiators: Strings,
  certificates: Strings,
  networks: Strings,
  chap: ChapMode,
  volumes: Strings,
}

/** The schema of `Credentials`. */
export const CredentialsSchema = Model(
  'HostCredentials',
  {
    user: Type.String(),
    secret: Secret(Type.String()),
    mutual_user: Nullable(Type.String()),
    mutual_secret: Nullable(Secret(Type.String())),
    nvme_key: Nullable(Secret(Type.String({ description: 'for nvme connect --dhchap-secret' }))),
    nvme_controller_key: Nullable(
      Secret(Type.String({ description: 'for nvme connect --dhchap-ctrl-secret' })),
    ),
  },
  { description: 'the new CHAP credentials, which are not shown again' },
)

/** The schema of `PortalView`. */
export const PortalSchema = Model('Portal', {
  peer: Type.String(),
  address: Type.String(),
  state: Type.Enum(['pending', 'listening', 'failed']),
  error: Nullable(Type.String({ description: 'why the peer cannot listen' })),
})
