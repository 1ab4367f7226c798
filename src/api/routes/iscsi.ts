// The API routes for iSCSI: portals, hosts, targets and SCSI reservations. The `export.*` routes list
// and delete targets together with the other exports.

import { Type } from 'typebox'
import { findHost, hostView } from '../../services/volume/iscsi/hosts.ts'
import { portalView } from '../../services/volume/iscsi/portals.ts'
import {
  ChapMode,
  CredentialsSchema,
  hostFields,
  PortalSchema,
  Strings,
} from '../../services/volume/iscsi/schemas.ts'
import { pathStates } from '../../services/volume/iscsi/target-view.ts'
import { hostsInScope, refuseTargetName } from '../access/scope-leaks.ts'
import { define } from '../route.ts'
import {
  Default,
  Enabled,
  Flag,
  Model,
  Name,
  Nullable,
  OrNull,
  ReuseName,
  readQueryFields,
  Secret,
} from './schemas.ts'

const ByName = Type.Object({ name: Name })
/** A list of names in a request body, which is empty unless it is given. */
export const Names = (description: string) =>
  Default(Type.Array(Name, { maxItems: 4096, description }), [])

const Initiators = Type.Array(Name, { minItems: 1, maxItems: 64, description: 'iSCSI names' })

const ChangedHostSchema = Model('Host', {
  ...hostFields,
  credentials: Nullable(CredentialsSchema),
})

const hostSettings = {
  certificates: Type.Optional(
    Type.Array(Type.String({ pattern: '^sha256:[0-9a-f]{64}$' }), {
      maxItems: 8,
      description: 'the fingerprints of its certificates in DER, for NBD with TLS',
    }),
  ),
  certificate_ends_ms: Type.Optional(
    Type.Record(Type.String(), Type.Integer({ minimum: 0, maximum: 8.64e15 }), {
      maxProperties: 8,
      description: 'by fingerprint, when a certificate ends; the status then warns before that',
    }),
  ),
  networks: OrNull(
    Type.Array(Name, { maxItems: 64, description: 'ADDRESS/BITS; none admits all' }),
  ),
  chap: OrNull(ChapMode),
  secret: OrNull(
    Secret(Type.String({ pattern: '^[!-~]{12,64}$', description: 'default: generated' })),
  ),
}

const SessionSchema = Model('Session', {
  host: Nullable(Type.String()),
  initiator: Type.String(),
  isid: Type.String(),
  source: Type.String(),
  since: Type.String(),
})

const TargetSchema = Model('IscsiTarget', {
  id: Type.Integer(),
  volume: Type.String(),
  kind: Type.Literal('iscsi'),
  target: Type.String({ description: 'the iSCSI name' }),
  wwid: Type.String({ description: 'the name of the device in multipath' }),
  enabled: Type.Boolean(),
  uris: Strings,
  hosts: Type.Array(Model('Permission', { name: Type.String(), read_only: Type.Boolean() })),
  paths: Type.Array(
    Type.Object({
      peer: Type.String(),
      tag: Type.Integer({ description: 'the portal group tag' }),
      portal: Type.String(),
      uri: Type.String(),
      state: Type.Enum([...pathStates]),
      sessions: Type.Array(SessionSchema),
    }),
  ),
})

/** The fields that give hosts access to an export. */
export const grants = {
  hosts: Names('the hosts that may read and write'),
  read_only_hosts: Names('the hosts that may only read'),
}

const ReservationsSchema = Model('Reservations', {
  volume: Type.String(),
  generation: Type.Integer(),
  type: Nullable(Type.String({ description: 'the type of the persistent reservation' })),
  reserved_by: Nullable(Type.String({ description: 'the initiator that holds a RESERVE(6)' })),
  registrations: Type.Array(
    Type.Object({
      key: Type.String(),
      initiator: Type.String(),
      isid: Type.String(),
      peer: Nullable(Type.String({ description: 'the gateway; null for all of them' })),
      holder: Type.Boolean(),
    }),
  ),
})

/** The `portal.*`, `host.*`, `iscsi.*` and `reservation.*` routes. */
export const iscsiRoutes = {
  'portal.list': define(
    {
      endpoint: 'GET /v1/iscsi/portals',
      summary: 'List the iSCSI portals',
      reply: Type.Array(PortalSchema),
    },
    async ({ services }) => {
      const state = await services.cluster.state()
      return state.iscsi.portals.map(one => portalView(state, one))
    },
  ),
  'portal.set': define(
    {
      endpoint: 'POST /v1/iscsi/portals/:name',
      summary: 'Set the address at which a peer accepts iSCSI initiators',
      params: ByName,
      body: Type.Object({ address: Name }),
      reply: PortalSchema,
    },
    ({ services, params, body }) => services.iscsi.setPortal(params.name, body.address),
  ),
  'portal.remove': define(
    {
      endpoint: 'DELETE /v1/iscsi/portals/:name',
      summary: 'Remove the iSCSI portal of a peer',
      params: ByName,
    },
    ({ services, params }) => services.iscsi.removePortal(params.name).then(() => null),
  ),
  'host.list': define(
    {
      endpoint: 'GET /v1/hosts',
      summary: 'List the iSCSI hosts',
      reply: Type.Array(Model('Host', hostFields)),
    },
    async ({ services, caller }) => {
      const state = await services.cluster.state()
      return hostsInScope(
        caller,
        state.iscsi.hosts.map(one => hostView(state, one)),
      )
    },
  ),
  'host.show': define(
    {
      endpoint: 'GET /v1/hosts/:name',
      summary: 'Show an iSCSI host',
      params: ByName,
      reply: Model('Host', hostFields),
    },
    async ({ services, params }) => {
      const state = await services.cluster.state()
      return hostView(state, findHost(state, params.name))
    },
  ),
  'host.create': define(
    {
      endpoint: 'POST /v1/hosts',
      summary: 'Add a host; unless `networks` or `chap` is given, an initiator gets a new secret',
      body: Type.Object({ name: Name, initiators: OrNull(Initiators), ...hostSettings }),
      reply: ChangedHostSchema,
    },
    ({ services, body }) => services.iscsi.createHost(body.name, body),
  ),
  'host.set': define(
    {
      endpoint: 'POST /v1/hosts/:name/settings',
      summary: 'Change an iSCSI host; null leaves a field unchanged',
      params: ByName,
      body: Type.Object({
        initiators: OrNull(Initiators),
        ...hostSettings,
        restarted: Type.Optional(
          Type.Boolean({ description: 'it has no sessions left for the exports that it has lost' }),
        ),
      }),
      reply: ChangedHostSchema,
    },
    ({ services, params, body }) => services.iscsi.setHost(params.name, body),
  ),
  'host.delete': define(
    { endpoint: 'DELETE /v1/hosts/:name', summary: 'Remove an iSCSI host', params: ByName },
    ({ services, params }) => services.iscsi.deleteHost(params.name).then(() => null),
  ),
  'iscsi.create': define(
    {
      endpoint: 'POST /v1/iscsi/targets',
      role: 'operator',
      summary: 'Export a volume over iSCSI',
      body: Type.Object({
        volume: Name,
        ...grants,
        peers: Names('the gateways; by default, up to three are chosen'),
        target: OrNull(Name),
        reuse_name: ReuseName,
        enabled: Enabled,
      }),
      reply: TargetSchema,
    },
    ({ services, caller, body }) => {
      refuseTargetName(caller, body.target)
      return services.iscsi.createTarget(body)
    },
  ),
  'iscsi.show': define(
    {
      endpoint: 'GET /v1/iscsi/targets/:name',
      summary: "Show the paths and sessions of a volume's iSCSI export",
      params: ByName,
      query: Type.Object({ current: readQueryFields.current }),
      reply: TargetSchema,
    },
    ({ services, params }) => services.iscsi.showTarget(params.name),
  ),
  'iscsi.set': define(
    {
      endpoint: 'POST /v1/iscsi/targets/:name/settings',
      role: 'operator',
      summary: "Change the hosts or gateways of a volume's iSCSI export",
      params: ByName,
      body: Type.Object({
        ...grants,
        remove_hosts: Names('the hosts that lose their access'),
        add_peers: Names('new gateways'),
        remove_peers: Names('the gateways to remove'),
        enabled: OrNull(Type.Boolean()),
        force: Flag('disable the export although initiators are logged in'),
        reuse_name: ReuseName,
      }),
      reply: TargetSchema,
    },
    ({ services, params, body }) => services.iscsi.setTarget(params.name, body),
  ),
  'reservation.show': define(
    {
      endpoint: 'GET /v1/volumes/:name/reservations',
      summary: 'Show the SCSI reservations of a volume',
      params: ByName,
      reply: ReservationsSchema,
    },
    ({ services, params }) => services.iscsi.showReservations(params.name),
  ),
  'reservation.clear': define(
    {
      endpoint: 'DELETE /v1/volumes/:name/reservations',
      role: 'operator',
      summary: 'Remove all SCSI reservations and registrations of a volume',
      params: ByName,
    },
    ({ services, params }) => services.iscsi.clearReservations(params.name).then(() => null),
  ),
}
