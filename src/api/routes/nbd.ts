// The API routes for NBD exports over TCP with TLS. The `export.*` routes list and delete them.

import { Type } from 'typebox'
import { nbdPathStates } from '../../services/volume/nbd-exports.ts'
import { ExportSchema } from '../../services/volume/schemas.ts'
import { define } from '../route.ts'
import { grants, Names } from './iscsi.ts'
import { Flag, Model, Name, Nullable, ReuseName } from './schemas.ts'

const ByName = Type.Object({ name: Name })

const SessionSchema = Model('Session', {
  host: Nullable(Type.String()),
  source: Type.String(),
  since: Type.String(),
})

const PathsSchema = Model('NbdExport', {
  volume: Type.String(),
  kind: Type.Literal('nbd'),
  paths: Type.Array(
    Type.Object(
      {
        id: Type.Integer(),
        peer: Type.String(),
        uri: Type.String(),
        transient: Type.Boolean({ description: 'whether it ends with a reboot of its peer' }),
        state: Type.Enum([...nbdPathStates]),
        hosts: Nullable(
          Type.Array(Model('Permission', { name: Type.String(), read_only: Type.Boolean() })),
        ),
        sessions: Nullable(Type.Array(SessionSchema)),
      },
      { description: 'one export; `hosts` and `sessions` are null for a unix socket' },
    ),
  ),
})

/** The `nbd.*` routes. */
export const nbdRoutes = {
  'nbd.create': define(
    {
      endpoint: 'POST /v1/nbd/exports',
      role: 'operator',
      summary: 'Export a volume or VOLUME@SNAPSHOT over NBD with TLS at an address of this peer',
      body: Type.Object({
        volume: Name,
        listen: Type.String({ maxLength: 255, description: 'IP address, with or without a port' }),
        ...grants,
        takeover: Flag('fence the peer that holds the volume'),
        reuse_name: ReuseName,
      }),
      reply: Model('Export', {
        ...ExportSchema.properties,
      }),
    },
    async ({ services, body }) => {
      await services.releases.prepareAttach(body.volume)
      return services.nbd.create(body)
    },
  ),
  'nbd.show': define(
    {
      endpoint: 'GET /v1/nbd/exports/:name',
      summary: "Show the peers, hosts and sessions of a volume's NBD exports",
      params: ByName,
      reply: PathsSchema,
    },
    ({ services, params }) => services.nbd.show(params.name),
  ),
  'nbd.set': define(
    {
      endpoint: 'POST /v1/nbd/exports/:name/settings',
      role: 'operator',
      summary: "Change the hosts of a volume's NBD exports with TLS",
      params: ByName,
      body: Type.Object({ ...grants, remove_hosts: Names('the hosts that lose their access') }),
      reply: PathsSchema,
    },
    ({ services, params, body }) => services.nbd.set(params.name, body),
  ),
}
