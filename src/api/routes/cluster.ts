// The API routes for cluster membership, cluster settings, disaster recovery and peers. The
// handlers delegate to the services in src/services/cluster.

import { Type } from 'typebox'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { checkLayers, refuseNewerData } from '../../disk/newer-data.ts'
import {
  AddressWarning,
  JoinedSchema,
  JoinTokenSchema,
  LeavingSchema,
  StoppingSchema,
} from '../../services/cluster/membership/schemas.ts'
import { toGrants } from '../../services/cluster/projects/grant-names.ts'
import { withReplacement } from '../../services/cluster/replacement/replacements.ts'
import { StartedReplacementSchema } from '../../services/cluster/replacement/schemas.ts'
import { PeerSchema } from '../../services/cluster/schemas.ts'
import { joinCountMax } from '../../state/documents/join-counts.ts'
import { networksOf } from '../../state/documents/networks.ts'
import { requireLocalCaller } from '../access/provisioning.ts'
import { checkRisks } from '../risks.ts'
import { define } from '../route.ts'
import { settingsErrorOf, unverifiedClientsOf } from './clients.ts'
import { KeyText } from './keys.ts'
import { NetworksSchema, networkChangeFields } from './networks.ts'
import {
  Default,
  Flag,
  Model,
  Name,
  Nullable,
  OrNull,
  RemovalQuery,
  Secret,
  Strict,
  TakeExports,
  toRemovalOptions,
} from './schemas.ts'

const RecoveredSchema = Type.Object({
  incarnation: Type.Integer(),
  index: Type.Integer({ description: 'log index of the newest state that is present' }),
  time_ms: Type.Integer({ description: 'time of the last change in that state' }),
  absent_peers: Type.Array(Type.String(), { description: 'peers that have not answered' }),
  absent_disks: Type.Array(Type.Integer(), { description: 'disks that may hold a newer state' }),
  needed_disks: Type.Array(Type.Integer(), { description: 'absent disks that a volume needs' }),
})

const ScrubInterval = Nullable(
  Type.Integer({
    minimum: 1_000,
    maximum: 15_552_000_000,
    description: 'between two scrubs of a disk; null is 7 days, or 28 for a rotating disk',
  }),
)
const ScrubWindow = Nullable(
  Type.String({
    maxLength: 100,
    description:
      'the hours of background scrubs, as in "22:00-06:00 Europe/Berlin"; null is all day',
  }),
)

const PreferredZone = Nullable(
  Type.String({
    minLength: 1,
    description: 'the zone that continues when the link between two zones fails',
  }),
)

const ClusterSchema = Model('Cluster', {
  name: Type.String(),
  id: Type.String(),
  peer: Type.String({ description: 'the peer that replies' }),
  incarnation: Type.Integer(),
  level: Type.Integer(),
  map_epoch: Type.Integer(),
  leader: Nullable(Type.String()),
  voters: Type.Array(Type.String()),
  voters_down: Type.Array(Type.String()),
  may_fail: Type.Integer(),
  peers: Type.Integer(),
  disks: Type.Integer(),
  safety: Type.String(),
  networks: NetworksSchema,
  preferred_zone: PreferredZone,
  rebuild_after_ms: Type.Integer(),
  replace_voter_after_ms: Type.Integer(),
  volume_retention_ms: Type.Integer(),
  longest_lock_ms: Type.Integer(),
  scrub_interval_ms: ScrubInterval,
  scrub_window: ScrubWindow,
})

const RestoredSchema = Type.Object({
  name: Type.String(),
  cluster_id: Type.String(),
  incarnation: Type.Integer(),
  map_epoch: Type.Integer(),
  index: Type.Integer(),
  time_ms: Type.Integer({ description: 'time of the last change in the state' }),
  volumes: Type.Integer(),
  disks: Type.Array(
    Type.Object({
      disk: Type.Integer(),
      peer: Type.String(),
      was_at: Type.String(),
      found_at: Nullable(Type.String()),
    }),
  ),
  older: Type.Array(Type.String(), { description: 'disks with an older state or none' }),
  newer: Type.Array(Type.String(), {
    description: 'disks that have served under a newer state, of which they have no copy',
  }),
  level: Type.Integer({ description: 'the cluster level of the state' }),
  unknown: Type.Array(Type.String(), { description: 'disks that are not part of the state' }),
  unreadable: Type.Array(Type.String()),
  newer_volumes: Type.Array(Type.String(), {
    description: 'volumes whose layers are newer than the state',
  }),
  unchecked: Type.Array(Type.String(), {
    description: 'disks that could not be checked for newer layers',
  }),
})

/** A recursive structure, which the schema does not spell out. */
const TreeNode = Type.Object({}, { additionalProperties: true })

const SettingsSchema = Model('ClusterSettings', {
  networks: NetworksSchema,
  preferred_zone: PreferredZone,
  scrub_interval_ms: ScrubInterval,
  scrub_window: ScrubWindow,
  rebuild_after_ms: Type.Integer(),
  replace_voter_after_ms: Type.Integer(),
  volume_retention_ms: Type.Integer(),
  longest_lock_ms: Type.Integer(),
})

/**
 * The schema of a timeout in ms. The minimum is one second, below which a failure looks like a
 * restart. The maximum is one year.
 */
const TimeoutMs = OrNull(Type.Integer({ minimum: 1_000, maximum: 31_536_000_000 }))

/**
 * The schema of the time in ms that volumes stay in the recycle bin: from 0, which turns the bin
 * off, to one year.
 */
const RetentionMs = OrNull(Type.Integer({ minimum: 0, maximum: 31_536_000_000 }))
/** The schema of the longest allowed snapshot lock in ms, up to a century. 0 forbids new locks. */
const LongestLockMs = OrNull(Type.Integer({ minimum: 0, maximum: 3_155_760_000_000 }))

const GrantedNames = Default(Type.Array(Name, { maxItems: 256 }), [])

const ByName = Type.Object({ name: Name })

/** The `cluster.*` and `peer.*` routes. */
export const clusterRoutes = {
  'cluster.init': define(
    {
      endpoint: 'POST /v1/cluster/init',
      summary: 'Create a cluster with this peer as its first member',
      body: Type.Object({ name: Default(Type.String(), defaults.clusterName) }),
      reply: JoinedSchema,
      worksWithoutCluster: true,
    },
    ({ services, body }) => services.membership.init(body.name),
  ),
  'cluster.join': define(
    {
      endpoint: 'POST /v1/cluster/join',
      summary: 'Join a cluster with a token',
      body: Type.Object({
        token: Secret(Type.String({ maxLength: 16384 })),
        witness: Type.Optional(Type.Boolean({ description: 'vote, but store no data' })),
        client: Type.Optional(Type.Boolean({ description: 'store no data and never vote' })),
      }),
      reply: JoinedSchema,
      worksWithoutCluster: true,
    },
    ({ services, body }) =>
      services.membership.join(body.token, {
        witness: body.witness === true,
        client: body.client === true,
      }),
  ),
  'cluster.leave': define(
    {
      endpoint: 'POST /v1/cluster/leave',
      worksWithoutQuorum: true,
      summary: 'Discard the cluster state on this peer after its removal',
      reply: LeavingSchema,
    },
    ({ services }) => services.membership.leave(),
  ),
  'cluster.check_leave': define(
    {
      endpoint: 'GET /v1/cluster/leave',
      summary: 'Check whether this peer can leave, without changing anything',
      reply: LeavingSchema,
    },
    ({ services }) => services.membership.checkLeave(),
  ),
  'cluster.token': define(
    {
      endpoint: 'POST /v1/cluster/token',
      summary: 'Create a token with which one or more peers can join',
      createsInDataProcess: true,
      body: Type.Object({
        ttl_ms: Default(
          Type.Integer({ minimum: 1_000, maximum: 86_400_000 }),
          parseDuration(defaults.tokenLifetime),
        ),
        count: Type.Optional(
          Type.Integer({
            minimum: 1,
            maximum: joinCountMax,
            description: 'the number of peers; default: 1',
          }),
        ),
        replace: Type.Optional(
          Type.String({ description: 'a peer that is down, whose name the new peer will have' }),
        ),
        restricted: Type.Optional(
          Type.Object(
            {
              projects: GrantedNames,
              volumes: GrantedNames,
              read_only: Flag('the client may only read'),
            },
            {
              additionalProperties: false,
              description:
                'admit a restricted client, which can use only these projects and volumes',
            },
          ),
        ),
      }),
      reply: Type.Object({
        id: Type.String({ description: 'names the token in the list, and is no secret' }),
        token: Secret(Type.String()),
        expires_at: Type.String(),
        warning: AddressWarning,
        replaced: Type.Optional(Type.String({ description: 'the new name of the replaced peer' })),
      }),
    },
    async ({ services, caller, body }) => {
      requireLocalCaller({ caller, services }, 'creating a join token')
      const { restricted, count = 1 } = body
      if (count > 1 && body.replace !== undefined)
        throw new ShoalError('bad_request', 'a token that replaces a peer admits only one')
      const named =
        restricted && toGrants(await services.cluster.state(), restricted, restricted.read_only)
      const replaced = body.replace && (await services.peers.freeName(body.replace))
      // Reinstalling a restricted client must not make it trusted.
      const grants = named ?? (replaced ? await services.peers.grantsOf(replaced) : undefined)
      return {
        ...(await services.membership.token(body, grants)),
        ...(replaced && { replaced }),
      }
    },
  ),
  'cluster.check_stop': define(
    {
      endpoint: 'GET /v1/cluster/stop',
      role: 'admin',
      summary: 'Show what stopping this peer with its cluster would interrupt',
      reply: StoppingSchema,
    },
    ({ services }) => services.stop.check(),
  ),
  'cluster.stop': define(
    {
      endpoint: 'POST /v1/cluster/stop',
      worksWithoutQuorum: true,
      summary: 'Stop this peer once I/O has ended on all peers; send it to each of them',
      reply: StoppingSchema,
    },
    ({ services }) => services.stop.begin(),
  ),
  'cluster.list_tokens': define(
    {
      endpoint: 'GET /v1/cluster/tokens',
      role: 'admin',
      summary: 'List the join tokens',
      reply: Type.Array(JoinTokenSchema),
    },
    ({ services }) => services.joinTokens.list(),
  ),
  'cluster.revoke_token': define(
    {
      endpoint: 'DELETE /v1/cluster/tokens/:id',
      summary: 'Revoke a join token that is not used up',
      params: Type.Object({ id: Name }),
    },
    async ({ services, params }) => {
      await services.joinTokens.revoke(params.id)
      return null
    },
  ),
  'cluster.show': define(
    { endpoint: 'GET /v1/cluster', summary: 'Show the cluster', reply: ClusterSchema },
    async ({ services }) => ({
      ...(await services.membership.show()),
      ...(await services.scrubSchedule.show()),
    }),
  ),
  'cluster.recover': define(
    {
      endpoint: 'POST /v1/cluster/recover',
      worksWithoutQuorum: true,
      summary: 'Recover the cluster from this peer after a majority of voters is permanently lost',
      body: Type.Object({
        name: Name,
        dry_run: Flag('only show what is present'),
        allow_data_loss: Type.Optional(
          Type.Boolean({ description: 'recover without the needed disks' }),
        ),
      }),
      reply: RecoveredSchema,
    },
    ({ services, caller, body }) => {
      requireLocalCaller({ caller, services }, 'recovering the cluster')
      return services.membership.recover(body)
    },
  ),
  'cluster.recover_from_disks': define(
    {
      endpoint: 'POST /v1/cluster/recover-from-disks',
      summary: 'Recover the cluster from its disks after all peer directories are lost',
      body: Type.Object({
        disks: Type.Array(Name, { minItems: 1, maxItems: 256 }),
        name: OrNull(Name),
        dry_run: Flag('only show what would be restored'),
        keys: Type.Optional(Type.Array(KeyText, { maxItems: 16 })),
        without_keys: Type.Optional(
          Type.Boolean({ description: 'proceed although encrypted data stays locked' }),
        ),
        allow_data_loss: Type.Optional(
          Type.Boolean({ description: 'discard data that is newer than the state' }),
        ),
      }),
      reply: RestoredSchema,
      worksWithoutCluster: true,
    },
    async ({ services, caller, body: wanted }) => {
      requireLocalCaller({ caller, services }, 'recovering the cluster')
      const chosen = await services.membership.recoverFromDisks({ ...wanted, dry_run: true })
      const check = await checkLayers(wanted, chosen)
      if (wanted.dry_run) return { ...chosen, ...check }
      if (!wanted.allow_data_loss) refuseNewerData(check, chosen)
      return { ...(await services.membership.recoverFromDisks(wanted)), ...check }
    },
  ),
  'cluster.set': define(
    {
      endpoint: 'POST /v1/cluster/settings',
      summary: 'Change cluster-wide settings; null leaves one unchanged, or resets an optional one',
      body: Type.Object({
        rebuild_after_ms: TimeoutMs,
        replace_voter_after_ms: TimeoutMs,
        volume_retention_ms: RetentionMs,
        longest_lock_ms: LongestLockMs,
        scrub_interval_ms: Type.Optional(ScrubInterval),
        scrub_window: Type.Optional(ScrubWindow),
        preferred_zone: Type.Optional(PreferredZone),
        networks: Type.Optional(Strict(networkChangeFields, 'NetworkChange')),
      }),
      reply: SettingsSchema,
    },
    async ({ services, body }) => {
      const state = await services.setSettings(body)
      return {
        ...state.settings,
        ...(await services.scrubSchedule.show()),
        preferred_zone: state.preferred_zone ?? null,
        networks: networksOf(state),
      }
    },
  ),
  'cluster.upgrade': define(
    {
      endpoint: 'POST /v1/cluster/upgrade',
      summary: 'Raise the cluster level to that of this peer, if every peer supports it',
      reply: Type.Object({ was: Type.Integer(), level: Type.Integer() }),
    },
    ({ services }) => services.membership.upgrade(),
  ),
  'cluster.map': define(
    {
      endpoint: 'GET /v1/cluster/map',
      summary: 'Show the topology map',
      reply: Type.Object({}, { additionalProperties: true }),
    },
    ({ services }) => services.map(),
  ),
  'cluster.tree': define(
    {
      endpoint: 'GET /v1/cluster/tree',
      summary: 'Show the weight, fill level and data share of zones, racks, peers and disks',
      reply: Type.Array(TreeNode),
    },
    ({ services }) => services.placement.tree(),
  ),
  'peer.list': define(
    {
      endpoint: 'GET /v1/peers',
      summary: 'List peers',
      query: Type.Object({
        changes: Type.Optional(
          Type.Boolean({
            description: 'ask each peer for its newest change; takes up to a second',
          }),
        ),
      }),
      reply: Type.Array(PeerSchema),
    },
    ({ services: { peers }, query }) => (query.changes ? peers.listWithChanges() : peers.list()),
  ),
  'peer.show': define(
    { endpoint: 'GET /v1/peers/:name', summary: 'Show a peer', params: ByName, reply: PeerSchema },
    async ({ services, params }) => {
      // Such a peer may hear of a new grant seconds later, and a kubelet asks only once.
      if (await services.isRestricted()) await services.cluster.tryCatchUp()
      return services.peers.show(params.name)
    },
  ),
  'peer.set_access': define(
    {
      endpoint: 'POST /v1/peers/:name/access',
      summary: 'Grant projects and volumes to a restricted client, or withdraw them and fence it',
      params: ByName,
      body: Type.Object({
        projects: GrantedNames,
        volumes: GrantedNames,
        access: Type.Enum(['read_write', 'read_only', 'none']),
      }),
      reply: PeerSchema,
    },
    ({ services, params, body }) => services.setAccess(params.name, body, body.access),
  ),
  'peer.maintenance': define(
    {
      endpoint: 'POST /v1/peers/:name/maintenance',
      role: 'operator',
      summary: 'Put a peer into maintenance for a duration; 0 ends maintenance',
      params: ByName,
      body: Type.Object({
        for_ms: Default(
          Type.Integer({ minimum: 0, maximum: 2_592_000_000 }),
          parseDuration(defaults.maintenance),
        ),
        force: Type.Optional(
          Type.Boolean({ description: 'start even if it is not safe to stop the peer' }),
        ),
        take_exports: TakeExports,
      }),
      reply: PeerSchema,
    },
    ({ services, params, body }) =>
      services.exports.mover.moveWith(params.name, body.take_exports, () =>
        services.peers.maintenance(params.name, body.for_ms, body.force === true),
      ),
  ),
  'peer.ok_to_stop': define(
    {
      endpoint: 'GET /v1/peers/:name/ok-to-stop',
      summary: 'Check whether a peer can be stopped temporarily, and list the consequences',
      params: ByName,
      query: Type.Object({
        restart: Type.Optional(
          Type.Boolean({
            description: 'accept that the volumes on the peer wait for a restart of its daemon',
          }),
        ),
      }),
      reply: Type.Object({
        ok: Type.Boolean(),
        reasons: Type.Array(Type.String()),
        unverified: Type.Array(Type.String(), {
          description:
            'for a restart, the clients that may or may not reconnect; they do not affect ok',
        }),
      }),
    },
    async ({ services, caller, params: { name }, query: { restart = false } }) => {
      const check = await services.peers.okToStop(name, restart)
      if (!restart) return { ...check, unverified: [] }
      const unverified = await unverifiedClientsOf({ services, caller }, name)
      // A failed check may mean that the system disk hangs, and then the settings cannot be read.
      const error = check.ok ? await settingsErrorOf({ services, caller }, name) : null
      if (error === null) return { ...check, unverified }
      return { ok: false, reasons: [`its daemon would not start again: ${error}`], unverified }
    },
  ),
  'peer.remove': define(
    {
      endpoint: 'DELETE /v1/peers/:name',
      isRisky: true,
      summary: 'Remove a peer and its disks; its record is deleted once it holds no replicas',
      params: ByName,
      query: RemovalQuery,
      reply: PeerSchema,
    },
    async ({ services, caller, params, query, acceptsRisks }) => {
      if (query.force || query.allow_degraded)
        requireLocalCaller({ caller, services }, 'a forced removal')
      await services.peers.checkRemoval(params.name, toRemovalOptions(query))
      const change = { type: 'peer_state', peer: params.name, state: 'out' } as const
      await checkRisks(acceptsRisks, () => services.placement.preview(change, null))
      return services.peers.remove(params.name, toRemovalOptions(query))
    },
  ),
  'peer.replace': define(
    {
      endpoint: 'POST /v1/peers/:name/replacement',
      isRisky: true,
      summary: 'Start the task that moves the data of a peer to its successor, and then removes it',
      params: ByName,
      query: Type.Object({ dry_run: Type.Optional(Type.Boolean()) }),
      body: Type.Object({ successor: Name }),
      reply: StartedReplacementSchema,
    },
    async ({ services, params: { name }, query, body: { successor }, acceptsRisks }) => {
      const isDryRun = query.dry_run === true
      await checkRisks(acceptsRisks || isDryRun, () =>
        services.placement.previewOutcome(state => withReplacement(state, name, successor), null),
      )
      return services.replacements.begin(name, successor, isDryRun)
    },
  ),
  'peer.check_removal': define(
    {
      endpoint: 'GET /v1/peers/:name/removal',
      summary: 'Check whether a peer can be removed, without changing anything',
      params: ByName,
      query: RemovalQuery,
    },
    ({ services, params, query }) =>
      services.peers.checkRemoval(params.name, toRemovalOptions(query)),
  ),
}
