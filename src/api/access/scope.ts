// Confines a scoped token to the volumes whose names begin with its prefix. One table lists the operations
// that such a token may use, with the volumes and snapshots that a request names. Everything else is
// denied, so a new route is closed to these tokens until it is listed. `if_id` uses the same table.
import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import type { EndpointName } from '../endpoints.ts'

/** The fields of a validated request that can name a volume, a snapshot or a host. */
export interface NamingRequest {
  params: { name: string; volume: string; id: string }
  query: { volume?: string; snapshot: string[] }
  body: {
    name: string
    names: string[]
    volume: string
    snapshots: string[]
    volumes: string[]
    members: { volume: string; name: string }[]
    target: string
    hosts: string[]
    read_only_hosts: string[]
    remove_hosts: string[]
    freeze?: boolean
    at_ms?: number
  }
}

type Subjects = (request: NamingRequest) => string[]

/** The name of the event stream, which is no typed route. It filters its events. */
export const eventStreamOperation = 'event.watch'

/**
 * Selects no volume names for the access check. It is used for an operation that names no volume,
 * or that filters its own reply.
 */
const none: Subjects = () => []
const inPath: Subjects = ({ params }) => [params.name]
const inQuery: Subjects = ({ query }) => (query.volume === undefined ? [] : [query.volume])
const inBody: Subjects = ({ body }) => [body.volume]
const clones: Subjects = ({ params, body }) => [params.name, ...body.names]
/**
 * Selects the names of the hosts to which a request gives access. A token that is limited to a name
 * prefix may admit only hosts whose names have that prefix.
 */
const admittedHosts: Subjects = ({ body: { hosts = [], read_only_hosts = [] } }) => [
  ...hosts,
  ...read_only_hosts,
]

/**
 * The endpoints that a token with a prefix may use, with the volumes and snapshots that each
 * request names. The first name of a change is the object to which `if_id` applies.
 */
const subjects: Partial<Record<EndpointName, Subjects>> = {
  'token.whoami': none,
  'sign_in.end': none,
  'version.show': none,
  'peer.list': none,
  'peer.show': none,
  'policy.list': none,
  'policy.show': none,
  'capacity.show': none,
  'project.list': none,
  'project.show': none,
  'project.contents': none,
  'export.show': none,
  'device.show': none,
  'stats.show': none,
  'trend.io': inQuery,
  'trend.minute': inQuery,
  'volume.list': none,
  'volume.list_deleted': none,
  'task.list': none,
  'task.show': none,
  'task.cancel': none,
  'identity.list': none,
  // Each request that these make for the file is checked by itself.
  'cluster_file.plan': none,
  'cluster_file.apply': none,
  'named_schedule.list': none,
  'device.list': none,
  'export.list': none,
  'host.list': none,
  'snapshot.list': inQuery,
  'schedule.list': inQuery,
  'volume.create': ({ body }) => [body.name],
  'volume.show': inPath,
  'volume.blank': inPath,
  'volume.clients': inPath,
  'volume.io': inPath,
  'volume.space': inPath,
  'volume.snapshots': inPath,
  'volume.set': inPath,
  'volume.set_policy': inPath,
  'volume.encrypt': inPath,
  'volume.label': inPath,
  'volume.resize': inPath,
  'volume.shrink': inPath,
  'volume.flatten': inPath,
  'volume.fence': inPath,
  'volume.release': inPath,
  'volume.delete': inPath,
  'volume.delete_several': ({ body }) => body.volumes,
  'volume.rename': ({ params, body }) => [params.name, body.name],
  'volume.restore': ({ params, body }) => [params.name, body.name ?? params.name],
  'volume.reset': ({ body }) => body.volumes,
  'volume.clone': clones,
  'volume.clone_current': clones,
  'snapshot.show': inPath,
  'snapshot.space': ({ body }) => body.snapshots,
  'snapshot.label': inPath,
  'snapshot.rename': inPath,
  'snapshot.set': ({ body }) => body.snapshots,
  'snapshot.rollback': inPath,
  'snapshot.rollback_group': ({ body }) => body.snapshots,
  'snapshot.create': ({ body }) => body.snapshots.map(name => name.split('@')[0]!),
  'snapshot.delete': ({ body }) => body.snapshots,
  'schedule.add': inPath,
  'schedule.remove': inPath,
  'device.attach': inBody,
  'device.detach': ({ params }) => [params.volume],
  'export.create': inBody,
  'export.delete_of_volume': inPath,
  'nbd.show': inPath,
  'iscsi.create': request => [...inBody(request), ...admittedHosts(request)],
  'iscsi.show': inPath,
  'iscsi.set': request => [
    ...inPath(request),
    ...admittedHosts(request),
    ...(request.body.remove_hosts ?? []),
  ],
}

/**
 * The further endpoints that such a token may use, and to which `if_id` does not apply. These requests
 * must also pass the checks of project-scope.ts.
 */
const projectSubjects: Partial<Record<EndpointName | typeof eventStreamOperation, Subjects>> = {
  [eventStreamOperation]: none,
  'event.list': none,
  'history.list': none,
  // An import from a pipe compares the volume by its digest.
  'snapshot.digest': inPath,
  'export.move': ({ body }) => body.volumes ?? [],
  'transfer.send': inBody,
  'transfer.receive': inBody,
  'transfer.import': inBody,
  'import.check': inBody,
  'import.upload': inQuery,
  'transfer.hold': none,
  'transfer.end': none,
  'channel.wait': none,
  'backup.status': none,
  'backup.list': inQuery,
  'backup.create': inBody,
  'backup.create_group': ({ body }) => body.volumes,
  'backup.cancel': inBody,
  'backup.restore': ({ body }) => [body.volume, body.name],
  // It chooses among the backups that the token may read, and a suffix keeps their names within its prefix.
  'backup.restore_all': none,
  'backup.restore_group': inBody,
  'backup.roll_back_group': ({ body }) => body.members.flatMap(one => [one.volume, one.name]),
}

function isOfProjects(operation: string): boolean {
  return Object.hasOwn(projectSubjects, operation)
}

/** Whether an operator needs the operation for its transfers, although it is otherwise one of mirrors. */
export function isSharedWithMirrors({ role }: Caller, operation = ''): boolean {
  return role === 'operator' && operation === 'channel.wait'
}

/** Returns the volumes, snapshots and hosts that a request names; none if its operation is not listed. */
export function subjectsOf(operation: string, request: NamingRequest): string[] {
  const name = operation as EndpointName
  return (subjects[name] ?? projectSubjects[name])?.(request) ?? []
}

/** Whether the operation, if it is a change, applies to an existing volume or snapshot. */
export function acceptsIfId(operation: string): boolean {
  if (!Object.hasOwn(subjects, operation)) return false
  const namesVolume = subjects[operation as EndpointName] !== none
  return namesVolume && !['volume.create', 'volume.restore'].includes(operation)
}

/**
 * Checks whether a token that is limited to some volumes may use an API operation at all.
 * @throws ShoalError `denied` if the caller's token is scoped, and may not use the operation.
 */
export function requireScopedOperation(
  caller: Caller,
  operation: string | undefined,
  action: string,
): void {
  // That role has only routes of its own, which apply the prefix themselves.
  if (caller.role === 'mirror') return
  if (caller.prefix === null || Object.hasOwn(subjects, operation ?? '')) return
  if (isOfProjects(operation ?? '')) return
  throw outOfScope(caller, action)
}

/**
 * Checks names against the prefix to which the caller's token is limited.
 * @throws ShoalError `denied` unless the caller may use all these volumes or snapshots.
 */
export function requireInScope(caller: Caller, names: readonly string[]): void {
  const outside = names.find(name => !isInScope(caller, name))
  if (outside !== undefined) throw outOfScope(caller, `using ${outside}`)
}

/** Whether the caller may use the volume or snapshot of this name. */
export function isInScope({ prefix }: Caller, name: string): boolean {
  return name.startsWith(prefix ?? '')
}

/** Limits the query of a list to the caller's volumes. Throws like `requireInScope`. */
export function narrowToScope<Q extends { prefix?: string }>(caller: Caller, query: Q): Q {
  if (caller.prefix === null) return query
  const prefix = caller.prefix.startsWith(query.prefix ?? '') ? caller.prefix : query.prefix!
  requireInScope(caller, [prefix])
  return { ...query, prefix }
}

function outOfScope({ token, prefix }: Caller, action: string): ShoalError {
  return new ShoalError('denied', `${action} is not allowed with this token`, {
    why: `token ${token} is limited to the volumes whose names begin with ${prefix}`,
    next: 'use a token without a prefix',
  })
}
