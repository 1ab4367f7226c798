// The task of the first start of a share, an NVMe export or a service. The peers that can serve it do the
// work. A start that outlasts its request keeps trying, also after this task has failed.

import { ShoalError } from '../../../common/errors.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import { type Ending, toTaskError } from '../../../state/documents/tasks.ts'
import {
  candidateState,
  failedStartOn,
  isServed,
  reportOf,
  type Service,
  serviceOf,
  serviceTitle,
} from '../../../state/exports/services.ts'
import { defineTask, type Wait } from '../../tasks/task-kind.ts'

/** The data of the task's record: the ID of the service's volume, and the service's identity. */
export interface FirstStart {
  volume: number
  identity: string
}

/** The kind of task. */
export const firstStartTask = defineTask<FirstStart>({
  name: 'start_service',
  steps: [{ title: 'starting', waitsFor }],
  ending,
  cancellation: () => 'only the task ends, and the service keeps trying until it is disabled',
})

/** Returns what keeps each peer from serving, or null if none has reported a reason. */
export function faultsOf(state: ClusterState, service: Service): string | null {
  const faults = service.settings.candidates.flatMap(({ peer }) => {
    const isDown = candidateState(state, service, peer) === 'down'
    const error = reportOf(service, peer)?.error ?? failedStartOn(service, peer)?.error
    const fault = error ?? (isDown ? 'it is down' : null)
    return fault === null ? [] : `${peerName(state, peer)}: ${fault}`
  })
  return faults.join('; ') || null
}

/** Returns whether no peer can serve the settings from `revision` on. */
export function isHopeless(
  state: ClusterState,
  service: Service,
  revision: number,
  isNew: boolean,
) {
  return service.settings.candidates.every(({ peer }) => {
    const candidate = candidateState(state, service, peer)
    if (candidate === 'failed') return reportOf(service, peer)!.revision >= revision
    // If a start takes long to fail, the first peer stands by again before the last one has failed.
    if (isNew && failedStartOn(service, peer)) return true
    return candidate === 'unfit' || candidate === 'down'
  })
}

/** Returns the error of a first start that no peer has managed. */
export function startError(state: ClusterState, service: Service): ShoalError {
  return new ShoalError('conflict', `${serviceTitle(state, service)} failed to start`, {
    why: faultsOf(state, service),
    next: 'correct that, and retry',
  })
}

function enabledService(state: ClusterState, { volume, identity }: FirstStart) {
  const service = serviceOf(state, volume)
  return service?.identity === identity && service.settings.is_enabled ? service : undefined
}

function waitsFor(state: ClusterState, data: FirstStart): Wait | undefined {
  const service = enabledService(state, data)
  if (!service || isServed(state, service)) return undefined
  if (isHopeless(state, service, service.revision, true)) return undefined
  const faults = faultsOf(state, service)
  return faults ? { state: 'retrying', message: faults } : { message: 'starting' }
}

function ending(state: ClusterState, data: FirstStart): Ending {
  const service = enabledService(state, data)
  if (!service) return { state: 'cancelled' }
  if (isServed(state, service))
    return { state: 'done', result: { peer: peerName(state, service.owner) } }
  return { state: 'failed', error: toTaskError(startError(state, service)) }
}
