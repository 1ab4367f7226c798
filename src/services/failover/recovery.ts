// Disables the shares and the NVMe exports after a recovery of the cluster, whose state may be too old
// to know that the operator has removed a host, a user or a network. The state machine does the same
// for iSCSI.
import type { Command } from '../../data/command.ts'
import { Collection, writeCommands } from '../../data/documents.ts'
import { isOnlyOpened } from '../../data/level.ts'
import type { ClusterState } from '../../data/state.ts'
import {
  allServices,
  kindOf,
  type Service,
  serviceCommand,
  serviceTitle,
} from '../../state/exports/services.ts'
import { updateCommand } from './changes.ts'

/** Its only document, `last`, is the newest incarnation of the cluster that needs nothing disabled. */
const settled = new Collection<number>('services-recovered')
const firstIncarnation = 1

/** Returns whether a recovery has ended a service, which the leader may not have disabled yet. */
export function isEndedByRecovery(state: ClusterState, service: Service): boolean {
  return hasUnsettledRecovery(state) && kindOf(service) !== 'workload'
}

/** Returns whether `nextRecoveryStep` has work. */
export function hasUnsettledRecovery(state: ClusterState): boolean {
  return !isSettled(state) && !isOnlyOpened(state)
}

/** Returns the batch that disables the next service after a recovery, or that records the end of this. */
export function nextRecoveryStep(state: ClusterState): Command[] {
  if (!hasUnsettledRecovery(state)) return []
  const service = allServices(state).find(
    one => one.settings.is_enabled && isEndedByRecovery(state, one),
  )
  if (!service) return settleRecoveries(state)
  const subject = serviceTitle(state, service)
  const check = `${serviceCommand(state, service, 'show')}; then: ${serviceCommand(state, service, 'set')} --enable`
  const message = `the recovery has disabled ${subject}, because a client that you had removed may be back. Check its clients: ${check}`
  return [
    updateCommand(state, service, { ...service.settings, is_enabled: false }),
    { type: 'record_event', severity: 'error', code: 'service_disabled', subject, message },
  ]
}

/** Returns the batch after which no past recovery disables a service. An upgrade uses it too. */
export function settleRecoveries(state: ClusterState): Command[] {
  return isSettled(state) ? [] : writeCommands([settled.write(state, 'last', state.incarnation)])
}

function isSettled(state: ClusterState): boolean {
  return state.incarnation === firstIncarnation || settled.get(state, 'last') === state.incarnation
}
