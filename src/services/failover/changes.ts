// Builds the commands that change a floating service. The state machine has commands for NVMe exports,
// whereas a workload is a document. A command for a workload is `stale` after any concurrent change.
// Both forms exist because both must fail over while a cluster of level 5 is upgraded.
import { ShoalError } from '../../common/errors.ts'
import type { Command } from '../../data/command.ts'
import type { ClusterState, ServiceReport, ServiceSettings } from '../../data/state.ts'
import { isWorkload, type Service, type Settings } from '../../state/exports/services.ts'
import {
  type Workload,
  withReport,
  withSettings,
  workloadWrite,
} from '../../state/exports/workloads.ts'

function write(state: ClusterState, old: Workload, next?: Workload): Command {
  return { type: 'write_documents', writes: [workloadWrite(state, old, next)] }
}

/** Makes a candidate of an enabled service its owner. `isPlanned` is false if the former one has failed. */
export function assignCommand(
  state: ClusterState,
  service: Service,
  owner: number,
  isPlanned = true,
): Command {
  if (!isWorkload(service))
    return { type: 'assign_service', id: service.id, expected: service.epoch, owner }
  return write(state, service, withOwner(service, owner, isPlanned))
}

function withOwner(workload: Workload, owner: number, isPlanned: boolean): Workload {
  const epoch = workload.epoch + 1
  return { ...workload, owner, epoch, ...(isPlanned && { planned_epoch: epoch }) }
}

/** Replaces the report of a candidate. */
export function reportCommand(
  state: ClusterState,
  service: Service,
  report: ServiceReport,
): Command {
  if (!isWorkload(service)) return { type: 'report_service', id: service.id, report }
  return write(state, service, withReport(service, report))
}

/** Replaces the settings, which must keep their protocol. A peer that has failed then tries again at once. */
export function updateCommand(state: ClusterState, service: Service, settings: Settings): Command {
  const { revision } = service
  if (!isWorkload(service)) {
    const row = settings as ServiceSettings
    return { type: 'update_service', id: service.id, expected: revision, settings: row }
  }
  const changed = withSettings(service, settings as Workload['settings'])
  const failures = service.failures.filter(one =>
    settings.candidates.some(({ peer }) => peer === one.peer),
  )
  return write(state, service, { ...changed, revision: revision + 1, failures })
}

/** Replaces the settings, and makes one of the present candidates the owner. Commit them together. */
export function updateAndAssign(
  state: ClusterState,
  service: Service,
  settings: Settings,
  owner: number,
): Command[] {
  if (owner === service.owner) return [updateCommand(state, service, settings)]
  if (isWorkload(service)) return [updateCommand(state, withOwner(service, owner, true), settings)]
  const commands = [assignCommand(state, service, owner), updateCommand(state, service, settings)]
  // Removing the owner would raise the epoch that the assignment expects, and a disabled export takes none.
  return service.settings.is_enabled ? commands : commands.reverse()
}

/** Ends the time for which the operator has suspended the supervision of a workload. */
export function superviseCommand(state: ClusterState, workload: Workload): Command {
  const { unsupervised_until_ms, ...protocol } = workload.settings.protocol
  return write(state, workload, { ...workload, settings: { ...workload.settings, protocol } })
}

/** Deletes a service whose volumes are detached. */
export function deleteCommand(state: ClusterState, service: Service): Command {
  return isWorkload(service) ? write(state, service) : { type: 'delete_service', id: service.id }
}

/** Awaits a proposal, and returns false if a concurrent change has made it stale. */
export async function isApplied(proposal: Promise<unknown>): Promise<boolean> {
  try {
    await proposal
    return true
  } catch (thrown) {
    if (thrown instanceof ShoalError && thrown.data?.code === 'stale') return false
    throw thrown
  }
}
