// The API routes for the floating services: workloads, shares and NVMe exports. The `export.*` routes
// list and delete the latter together with the other exports.

import { json } from 'node:stream/consumers'
import { Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { findFullDisk } from '../../common/health-codes.ts'
import type { AskSessions } from '../../services/failover/operations/lifecycle.ts'
import { candidateStates } from '../../state/exports/services.ts'
import { taskResults } from '../../state/exports/shares.ts'
import { workloadKinds } from '../../state/exports/workloads.ts'
import { endpoint, fillPath } from '../endpoints.ts'
import { define, type RouteInput } from '../route.ts'
import {
  Default,
  Enabled,
  Encrypt,
  Flag,
  Model,
  Name,
  Nullable,
  OrNull,
  ReuseName,
  Secret,
} from './schemas.ts'
import { TaskId } from './tasks.ts'

const sessionsTimeoutMs = 15_000
/** The lifetime of the snapshot that precedes a repair. */
const repairSnapshotMs = 7 * 86_400_000
const unsupervisedMsMax = 7 * 86_400_000

const ByName = Type.Object({ name: Name })
const ByUser = Type.Object({ name: Name, user: Name })
const Strings = Type.Array(Type.String())
const Names = (description: string) => Default(Type.Array(Name, { maxItems: 256, description }), [])
const Protocol = Type.Enum(['nfs', 'smb'])
const Transport = Type.Enum(['tcp', 'rdma'])

const commonFields = {
  id: Type.Integer(),
  volume: Type.String(),
  uri: Type.String(),
  size: Type.Integer({ description: 'bytes' }),
  state: Type.Enum(['serving', 'down', 'disabled']),
  serving_peer: Nullable(Type.String()),
  peers: Type.Array(
    Model('ServingPeer', {
      name: Type.String(),
      portal: Nullable(Type.String({ description: 'where it accepts NVMe hosts' })),
      state: Type.Enum([...candidateStates]),
      error: Nullable(Type.String()),
    }),
  ),
  sessions: Nullable(
    Type.Array(Type.String(), { description: "the clients' TCP endpoints; null if unknown" }),
  ),
}

const taskFields = { id: Type.String(), kind: Type.Enum(['check', 'repair', 'trim']) }
const RequestedTaskSchema = Model('ShareTask', {
  volume: Type.String(),
  ...taskFields,
  task: TaskId,
})

const OutcomeSchema = Model('ShareTaskOutcome', {
  id: Type.String({ description: 'that of the task' }),
  result: Type.Enum([...taskResults]),
  message: Type.String(),
  peer: Type.String(),
  ended_at: Type.String(),
})

const ShareSchema = Model('Share', {
  ...commonFields,
  protocol: Protocol,
  address: Type.String(),
  networks: Strings,
  read_only_networks: Strings,
  root_squash: Type.Boolean(),
  users: Type.Array(Model('Permission', { name: Type.String(), read_only: Type.Boolean() })),
  privileged_ports: Type.Boolean({ description: 'NFS clients need a source port below 1024' }),
  require_encryption: Type.Boolean({ description: 'SMB clients must encrypt their traffic' }),
  task: Nullable(
    Type.Object(taskFields, { description: 'the maintenance that has not ended yet' }),
  ),
  last_check: Nullable(OutcomeSchema),
  last_trim: Nullable(OutcomeSchema),
})

const NvmeSchema = Model('NvmeExport', {
  ...commonFields,
  kind: Type.Literal('nvme'),
  nqn: Type.String(),
  uuid: Type.String({ description: 'the UUID of the namespace' }),
  transports: Type.Array(Transport),
  hosts: Strings,
})

const volumesText = 'each is VOLUME:DIR, or VOLUME for a block device'

const probeText = "a TCP port of the address, or the name of a command in the peers' allow lists"
const Extras = (description: string) =>
  Type.Optional(Type.Array(Type.String({ maxLength: 128 }), { maxItems: 31, description }))
const ProbeChange = Type.Optional(Nullable(Type.String({ description: probeText })))

const WorkloadSchema = Model('Service', {
  name: Type.String(),
  kind: Type.Enum([...workloadKinds]),
  target: Type.String({ description: 'the first unit, the domain, or the URI of the export' }),
  extra_units: Strings,
  volumes: Type.Array(Type.String(), { description: volumesText }),
  address: Nullable(Type.String()),
  extra_addresses: Strings,
  probe: Nullable(Type.String({ description: probeText })),
  unsupervised_until: Nullable(
    Type.String({ description: 'it is not restarted before this time' }),
  ),
  hosts: Strings,
  read_only_hosts: Strings,
  state: commonFields.state,
  serving_peer: commonFields.serving_peer,
  peers: commonFields.peers,
})

const networkFields = {
  networks: Names('the networks whose clients may read and write'),
  read_only_networks: Names('for NFS, those whose clients may only read'),
  privileged_ports: Type.Optional(
    Type.Boolean({
      description: 'for NFS, refuse source ports above 1023, as new shares do by default',
    }),
  ),
  require_encryption: Type.Optional(
    Type.Boolean({
      description: 'for SMB, refuse clients that do not encrypt, as new shares do by default',
    }),
  ),
}

const changeFields = {
  add_peers: Names('the peers that may serve it from now on'),
  remove_peers: Names('the peers that may no longer serve it'),
  serve_on: OrNull(Type.String({ description: 'the standby to which it moves' })),
  enabled: OrNull(Type.Boolean()),
  force: Flag('disable it although clients are connected, or remove its only working peer'),
}

type Calling = Pick<RouteInput<unknown, unknown, unknown>, 'services' | 'caller'>

/** Returns the function that asks another peer for its sessions, on behalf of the caller. */
export function askSessions({ services, caller }: Calling): AskSessions {
  const { method, path } = endpoint('service.sessions')
  return async (peer, name) => {
    const url = fillPath(path, { params: { name } })
    const signal = AbortSignal.timeout(sessionsTimeoutMs)
    try {
      const reply = await services.forwarder.send(peer, {
        method,
        url,
        body: undefined,
        caller,
        signal,
      })
      const sessions = await json(reply!)
      return reply!.statusCode === 200 ? (sessions as string[]) : null
    } catch {
      return null
    }
  }
}

/** The `share.*`, `nvme.*` and `service.*` routes. */
export const shareRoutes = {
  'share.list': define(
    { endpoint: 'GET /v1/shares', summary: 'List the file shares', reply: Type.Array(ShareSchema) },
    ({ services }) => services.shares.list(),
  ),
  'share.show': define(
    {
      endpoint: 'GET /v1/shares/:name',
      summary: 'Show a file share with its peers and sessions',
      params: ByName,
      reply: ShareSchema,
    },
    input => input.services.shares.show(input.params.name, askSessions(input)),
  ),
  'share.create': define(
    {
      endpoint: 'POST /v1/shares',
      summary: 'Create an NFS or SMB share',
      body: Type.Object({
        name: Name,
        protocol: Protocol,
        address: Type.String({ description: 'the floating address, as ADDRESS/BITS' }),
        size: OrNull(Type.Integer({ description: 'bytes; null uses the existing volume' })),
        policy: OrNull(Type.String()),
        encrypt: Encrypt,
        file_system: Default(Type.Enum(['ext4', 'xfs']), 'ext4'),
        ...networkFields,
        root_squash: Default(Type.Boolean(), true),
        peers: Names('the peers that may serve it; by default, up to three are chosen'),
        reuse_name: ReuseName,
        enabled: Enabled,
      }),
      reply: ShareSchema,
    },
    ({ services, body }) => {
      const { name, policy, encrypt } = body
      const createVolume = async (size: number) => {
        await services.volumes.create({ name, size, policy, encrypt, block_size: 4096 })
      }
      return services.policies.withDefault(policy, () => services.shares.create(body, createVolume))
    },
  ),
  'share.set': define(
    {
      endpoint: 'POST /v1/shares/:name/settings',
      role: 'operator',
      summary: 'Change the networks or the peers of a file share',
      params: ByName,
      body: Type.Object({
        ...networkFields,
        remove_networks: Names('the networks that lose their access'),
        root_squash: OrNull(Type.Boolean()),
        ...changeFields,
        reuse_name: ReuseName,
      }),
      reply: ShareSchema,
    },
    input => input.services.shares.set(input.params.name, input.body, askSessions(input)),
  ),
  'share.delete': define(
    {
      endpoint: 'DELETE /v1/shares/:name',
      summary: 'Delete a file share, and keep its volume',
      params: ByName,
      query: Type.Object({ force: Type.Optional(Type.Boolean()) }),
    },
    async input => {
      const { services, params, query } = input
      await services.shares.delete(params.name, query.force === true, askSessions(input))
      return null
    },
  ),
  'share.check': define(
    {
      endpoint: 'POST /v1/shares/:name/check',
      role: 'operator',
      summary: "Start a check or a repair of a share's file system, which interrupts the clients",
      params: ByName,
      body: Type.Object({
        repair: Flag('take a snapshot, and correct the errors'),
        discard_journal: Flag('repair even if the journal cannot be replayed'),
        force: Flag('start although clients are connected'),
      }),
      reply: RequestedTaskSchema,
    },
    async input => {
      const { services, params, body, signal } = input
      // The owner would refuse too, but only after it has cut the clients off. A snapshot would also
      // make the overwrites of the share fail.
      const full = findFullDisk((await services.status()).reasons)
      if (full) {
        const message = `share ${params.name} cannot be checked while a disk is full`
        throw new ShoalError('no_space', message, { why: full.message, next: full.next })
      }
      const settings = { keep_ms: repairSnapshotMs, lock_ms: null, freeze: false }
      const takeSnapshot = (name: string) =>
        services.snapshots.create({ snapshots: [name], ...settings }, signal)
      return services.shares.check(params.name, body, askSessions(input), takeSnapshot)
    },
  ),
  'share.trim': define(
    {
      endpoint: 'POST /v1/shares/:name/trim',
      role: 'operator',
      summary: "Start to return the free space of a share's file system to the pool",
      params: ByName,
      reply: RequestedTaskSchema,
    },
    ({ services, params }) => services.shares.trim(params.name),
  ),
  'share.set_user': define(
    {
      endpoint: 'POST /v1/shares/:name/users/:user',
      role: 'operator',
      summary: 'Add a user to an SMB share, or replace it',
      params: ByUser,
      body: Type.Object({
        password: OrNull(
          Secret(Type.String({ minLength: 8, maxLength: 127, description: 'default: generated' })),
        ),
        read_only: Flag(),
      }),
      reply: Type.Object({
        name: Type.String(),
        read_only: Type.Boolean(),
        password: Nullable(
          Secret(Type.String({ description: 'if generated; it is not shown again' })),
        ),
      }),
    },
    ({ services, params, body }) =>
      services.shares.setUser(params.name, params.user, body.password, body.read_only),
  ),
  'share.remove_user': define(
    {
      endpoint: 'DELETE /v1/shares/:name/users/:user',
      role: 'operator',
      summary: 'Remove a user from an SMB share',
      params: ByUser,
    },
    ({ services, params }) => services.shares.removeUser(params.name, params.user).then(() => null),
  ),
  'nvme.create': define(
    {
      endpoint: 'POST /v1/nvme/exports',
      role: 'operator',
      summary: 'Export a volume over NVMe',
      body: Type.Object({
        volume: Name,
        hosts: Names('the hosts that may read and write'),
        peers: Names('NAME or NAME=ADDRESS; by default, up to three are chosen'),
        transports: Default(Type.Array(Transport, { minItems: 1, maxItems: 2 }), ['tcp']),
        port: OrNull(Type.Integer({ minimum: 1024, maximum: 65_535 })),
        reuse_name: ReuseName,
        enabled: Enabled,
      }),
      reply: NvmeSchema,
    },
    ({ services, body }) => services.nvme.create(body),
  ),
  'nvme.show': define(
    {
      endpoint: 'GET /v1/nvme/exports/:name',
      summary: "Show the paths and sessions of a volume's NVMe export",
      params: ByName,
      reply: NvmeSchema,
    },
    input => input.services.nvme.show(input.params.name, askSessions(input)),
  ),
  'nvme.set': define(
    {
      endpoint: 'POST /v1/nvme/exports/:name/settings',
      role: 'operator',
      summary: "Change the hosts or the peers of a volume's NVMe export",
      params: ByName,
      body: Type.Object({
        hosts: Names('the hosts that may read and write'),
        remove_hosts: Names('the hosts that lose their access'),
        ...changeFields,
        reuse_name: ReuseName,
      }),
      reply: NvmeSchema,
    },
    input => input.services.nvme.set(input.params.name, input.body, askSessions(input)),
  ),
  'service.list': define(
    {
      endpoint: 'GET /v1/services',
      summary: 'List the services',
      reply: Type.Array(WorkloadSchema),
    },
    ({ services }) => services.workloads.list(),
  ),
  'service.show': define(
    {
      endpoint: 'GET /v1/services/:name',
      summary: 'Show a service with its peers',
      params: ByName,
      reply: WorkloadSchema,
    },
    ({ services, params }) => services.workloads.show(params.name),
  ),
  'service.create': define(
    {
      endpoint: 'POST /v1/services',
      summary: 'Keep systemd units, a libvirt domain or an NBD export running on one peer',
      body: Type.Object({
        name: Name,
        kind: Type.Enum([...workloadKinds]),
        target: OrNull(Type.String({ description: 'the first unit, or the domain' })),
        extra_units: Extras('further units'),
        volumes: Type.Array(Type.String({ maxLength: 320 }), {
          minItems: 1,
          maxItems: 32,
          description: volumesText,
        }),
        mkfs: Type.Optional(
          Type.Enum(['ext4', 'xfs'], {
            description: 'the file system to create on a blank volume; without it, that is refused',
          }),
        ),
        address: OrNull(Type.String({ description: 'the floating address, as ADDRESS/BITS' })),
        extra_addresses: Extras('further floating addresses'),
        probe: ProbeChange,
        hosts: Names('for NBD, the hosts that may read and write'),
        read_only_hosts: Names('for NBD, the hosts that may only read'),
        peers: Names('the peers that may run it; by default, up to three are chosen'),
        enabled: Enabled,
        reuse_name: ReuseName,
      }),
      reply: WorkloadSchema,
    },
    ({ services, body }) => services.workloads.create(body),
  ),
  'service.set': define(
    {
      endpoint: 'POST /v1/services/:name/settings',
      role: 'operator',
      summary: 'Move, stop or start a service, or change its peers or its supervision',
      params: ByName,
      body: Type.Object({
        ...changeFields,
        probe: ProbeChange,
        unsupervised_ms: Type.Optional(
          Type.Integer({
            minimum: 0,
            maximum: unsupervisedMsMax,
            description: 'for how long it is not restarted; 0 ends that',
          }),
        ),
        force: Flag('remove its only working peer'),
        reuse_name: ReuseName,
      }),
      reply: WorkloadSchema,
    },
    ({ services, params, body }) => services.workloads.set(params.name, body),
  ),
  'service.rehearse': define(
    {
      endpoint: 'POST /v1/services/:name/rehearsal',
      role: 'operator',
      summary: 'Move a service to each standby and back, which interrupts its clients',
      params: ByName,
      body: Type.Object({ to: OrNull(Type.String({ description: 'the only standby to try' })) }),
      reply: Type.Object({
        name: Type.String(),
        moves: Type.Array(
          Type.Object({ from: Type.String(), to: Type.String(), pause_ms: Type.Integer() }),
        ),
      }),
    },
    ({ services, params, body }) => services.workloads.rehearse(params.name, body.to),
  ),
  'service.delete': define(
    {
      endpoint: 'DELETE /v1/services/:name',
      summary: 'Stop and delete a service, and keep its volumes',
      params: ByName,
    },
    async ({ services, params }) => {
      await services.workloads.delete(params.name)
      return null
    },
  ),
  'service.sessions': define(
    {
      endpoint: 'GET /v1/volumes/:name/sessions',
      summary: 'List the clients of a share or an NVMe export that are connected to this peer',
      params: ByName,
      reply: Strings,
    },
    ({ services, params }) => services.localSessions(params.name),
  ),
}
