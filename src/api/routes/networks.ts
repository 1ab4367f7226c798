// The API routes for the cluster's choice of networks, and for the paths between its peers.

import { Type } from 'typebox'
import { measuredFaultKinds } from '../../common/path-faults.ts'
import { networksOf } from '../../state/documents/networks.ts'
import { define } from '../route.ts'
import { Model, Nullable, OrNull } from './schemas.ts'

const Subnets = (description: string) =>
  Type.Array(Type.String({ maxLength: 64 }), { maxItems: 256, description })

const replication = Subnets('the subnets for the traffic between peers; if empty, all')
const fallback = Subnets('the subnets that are used only while no other one works')

/** A change of the choice of networks. Null leaves a list unchanged. */
export const networkChangeFields = { replication: OrNull(replication), fallback: OrNull(fallback) }

/** The cluster's choice of networks. */
export const NetworksSchema = Model('Networks', { replication, fallback })

const LinkSchema = Model('Link', {
  from: Type.String({ description: 'the peer that measures the path' }),
  to: Type.String(),
  relay: Nullable(Type.String({ description: 'the peer in between; null for a direct path' })),
  remote: Nullable(Type.String()),
  local: Nullable(Type.String()),
  interface: Nullable(Type.String()),
  speed_mbit: Nullable(Type.Integer({ description: 'the speed that the interface reports' })),
  is_fallback: Type.Boolean(),
  state: Type.Enum(['active', 'standby', 'recovering', 'down', 'unknown', 'unused']),
  fault: Nullable(Type.Enum([...measuredFaultKinds])),
  rtt_us: Nullable(Type.Integer()),
  loss_ppm: Type.Integer({ description: 'recently lost segments per million' }),
  sent_bytes: Type.Integer({ description: 'since the data process started' }),
})

/** The `network.*` routes. */
export const networkRoutes = {
  'network.set': define(
    {
      endpoint: 'POST /v1/cluster/networks',
      summary: 'Choose the networks that peers use; null leaves a list unchanged',
      body: Model('NetworkChange', networkChangeFields),
      reply: NetworksSchema,
    },
    async ({ services, body }) => networksOf(await services.setSettings({ networks: body })),
  ),
  'network.links': define(
    {
      endpoint: 'GET /v1/cluster/links',
      summary: 'List the network paths between peers, with their state and measurements',
      reply: Type.Array(LinkSchema),
    },
    ({ services }) => services.networks.links(),
  ),
}
