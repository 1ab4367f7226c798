// Withdraws the access of clients after a recovery of the cluster, whose state may be too old to know that
// the operator has removed a host, a user or a network (docs/internals/access.md). Until that is done, no
// peer serves these grants. The recovery itself ends the tokens, the iSCSI exports and the grants of peers.
import type { Command } from '../../data/command.ts'
import { writeCommands } from '../../data/documents.ts'
import { type ClusterState, peerName, snapshotsOf } from '../../data/state.ts'
import { markFormerTargets } from '../../state/documents/project-targets.ts'
import { projects } from '../../state/documents/projects.ts'
import { hasUnsettledRecovery, settleRecoveries } from '../../state/documents/recovered-access.ts'
import { nbdClaim } from '../../state/exports/held-names.ts'
import {
  allServices,
  isWorkload,
  type Service,
  serviceCommand,
  serviceTitle,
} from '../../state/exports/services.ts'
import { exportedName, exportedRecord, tlsExports } from '../../state/exports/tls-exports.ts'
import { workloadOf } from '../../state/exports/workloads.ts'
import { updateCommand } from './changes.ts'

/** For each kind of grant, returns the batch that withdraws the next one, or none if all are withdrawn. */
const withdrawals: readonly ((state: ClusterState) => Command[])[] = [
  // A service comes first, because it would give its export the hosts again.
  disableService,
  removeNbdHost,
  removeLocalExport,
  removeImage,
  removeTarget,
]

/** Returns whether a recovery has ended a service, which the leader may not have disabled yet. */
export function isEndedByRecovery(state: ClusterState, service: Service): boolean {
  return hasUnsettledRecovery(state) && admitsClients(service)
}

/** Returns the batch that withdraws the next grant after a recovery, or that records the end of this. */
export function nextRecoveryStep(state: ClusterState): Command[] {
  if (!hasUnsettledRecovery(state)) return []
  for (const withdraw of withdrawals) {
    const commands = withdraw(state)
    if (commands.length > 0) return commands
  }
  return settleRecoveries(state)
}

/** Units and domains authenticate their clients themselves. Every other service has a list of them. */
function admitsClients(service: Service): boolean {
  return !(isWorkload(service) && ['unit', 'domain'].includes(service.settings.protocol.kind))
}

function disableService(state: ClusterState): Command[] {
  const service = allServices(state).find(one => one.settings.is_enabled && admitsClients(one))
  if (!service) return []
  const subject = serviceTitle(state, service)
  const check = `${serviceCommand(state, service, 'show')}; then: ${serviceCommand(state, service, 'set')} --enable`
  const message = `the recovery has disabled ${subject}, because a client that you had removed may be back. Check its clients: ${check}`
  return [
    updateCommand(state, service, { ...service.settings, is_enabled: false }),
    { type: 'record_event', severity: 'error', code: 'service_disabled', subject, message },
  ]
}

/** An NBD export cannot be disabled, so it loses its hosts. */
function removeNbdHost(state: ClusterState): Command[] {
  const record = tlsExports(state).find(one => one.endpoint.access.length > 0)
  if (!record) return []
  const { volume, endpoint } = record
  const { host, read_only } = endpoint.access[0]!
  const unchanged = { grant: [], add_peers: [], remove_peers: [], is_enabled: null }
  const removal: Command = { type: 'update_target', volume, revoke: [host], ...unchanged }
  // The service keeps the list, and has had its own event.
  if (workloadOf(state, volume)) return [removal]
  const flag = read_only ? '--read-only-host' : '--host'
  const renewal = `shoal export set ${exportedName(state, record)} ${flag} ${host}`
  const message = `the recovery has removed a host from an NBD export. If it is still right: ${renewal}`
  return [removal, withdrawnEvent(`volume ${volume}`, message)]
}

/**
 * An export on a unix socket admits a user of its peer, and has no list from which to remove that user. That
 * of a service stays private, and that of a transfer ends with the transfer.
 */
function removeLocalExport(state: ClusterState): Command[] {
  const record = state.exports.find(
    ({ endpoint, owner, volume }) =>
      endpoint.type !== 'nbd_tls' && owner.type === 'operator' && !workloadOf(state, volume),
  )
  if (!record) return []
  const flag = record.endpoint.type === 'vhost_user' ? ' --vhost-user' : ''
  const renewal = `shoal export create ${exportedName(state, record)}${flag} --peer ${peerName(state, record.peer)}`
  const message = `the recovery has ended an export on a unix socket. If it is still right: ${renewal}`
  // Its client may keep reconnecting, and must not reach a later volume of the name.
  const exported = exportedRecord(state, record)
  const holds: Command[] = exported ? [{ type: 'hold_name', claim: nbdClaim(exported) }] : []
  const removal: Command = { type: 'delete_export', export: record.id }
  return [...holds, removal, withdrawnEvent(`volume ${record.volume}`, message)]
}

/** A user who signs in could read the backups in the target, and write to it. */
function removeTarget(state: ClusterState): Command[] {
  const project = [...projects.all(state).values()].find(one => one.targets?.length)
  if (!project) return []
  const [target, ...targets] = project.targets!
  const removal = projects.write(state, project.name, { ...project, targets })
  const message = `the recovery has withdrawn the backup target ${target}. If it is still right, list it in: shoal project set ${project.name} --target`
  return [
    ...writeCommands([removal, ...markFormerTargets(state, [target!])]),
    withdrawnEvent(`project ${project.name}`, message),
  ]
}

/** A user who signs in gets a token without the operator, and could clone the images with it. */
function removeImage(state: ClusterState): Command[] {
  const project = [...projects.all(state).values()].find(one => one.images?.length)
  if (!project) return removeSource(state)
  const [id, ...images] = project.images!
  const removal = writeCommands([projects.write(state, project.name, { ...project, images })])
  const volume = state.volumes.find(one => snapshotsOf(one).some(snapshot => snapshot.id === id))
  // The snapshot has been deleted.
  if (!volume) return removal
  const image = `${volume.name}@${snapshotsOf(volume).find(one => one.id === id)!.name}`
  return [...removal, withdrawnImageEvent(project.name, image)]
}

/** Does the same for a volume whose snapshots a project may clone. */
function removeSource(state: ClusterState): Command[] {
  const project = [...projects.all(state).values()].find(one => one.sources?.length)
  if (!project) return []
  const [id, ...sources] = project.sources!
  const removal = writeCommands([projects.write(state, project.name, { ...project, sources })])
  const volume = state.volumes.find(one => one.id === id)
  return volume ? [...removal, withdrawnImageEvent(project.name, volume.name)] : removal
}

function withdrawnImageEvent(project: string, image: string): Command {
  const message = `the recovery has withdrawn the image ${image}. If it is still right, list it in: shoal project set ${project} --image`
  return withdrawnEvent(`project ${project}`, message)
}

function withdrawnEvent(subject: string, message: string): Command {
  return { type: 'record_event', severity: 'error', code: 'grants_withdrawn', subject, message }
}
