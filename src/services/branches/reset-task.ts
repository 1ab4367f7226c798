// The task that resets the clones of running services: it stops the services, and enables them again in the
// commit of the reset. If the reset fails or is cancelled, they start again with the data that they had.

import { ShoalError } from '../../common/errors.ts'
import { mutant } from '../../common/mutants.ts'
import type { Command } from '../../data/command.ts'
import { type ClusterState, isActive, isAttached } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import { type NewTask, newTaskId, startTask } from '../../state/documents/tasks.ts'
import { candidateState, isServed, volumesOf } from '../../state/exports/services.ts'
import { type Workload, workloadsOf } from '../../state/exports/workloads.ts'
import { parentOf, volumeWithId } from '../../state/lookups.ts'
import { updateCommand } from '../failover/changes.ts'
import { defineTask, type RunningTask, type Wait } from '../tasks/task-kind.ts'
import { checkResets, type Reset, resetCommands } from './reset-plan.ts'

/** The data of the task's record. */
interface Restart {
  /** The ID of each clone, with that of its new parent. */
  clones: [number, number][]
  /** The identities of the services that the task has stopped. */
  services: string[]
  deletes_snapshots: boolean
  is_reset?: true
}

/** Who has asked for a reset, and with what consent. */
export type Requester = Pick<NewTask<Restart>, 'peer' | 'prefix' | 'is_automatic'> & {
  deletesSnapshots: boolean
}

/** Returns the writes that reset clones now, or that stop `services` and start the task with the ID `task`. */
export function beginResets(
  state: ClusterState,
  resets: readonly Reset[],
  services: readonly Workload[],
  { deletesSnapshots, ...requester }: Requester,
): { writes: Write[]; task?: string } {
  if (services.length === 0) return { writes: resetCommands(resets) }
  const { name } = resets[0]!.clone
  const data: Restart = {
    clones: resets.map(({ clone, parent }) => [clone.id, parent.snapshot.id]),
    services: services.map(one => one.identity),
    deletes_snapshots: deletesSnapshots,
  }
  const task = newTaskId(`reset-${name}`)
  const start = startTask(state, {
    ...requester,
    id: task,
    kind: resetTask,
    title: `the reset of ${name}`,
    data,
    destinations: [],
    step: 1,
  })
  return { writes: [...services.map(one => switchCommand(state, one, false)), start], task }
}

const resetTask = defineTask<Restart>({
  name: 'reset_clones',
  steps: [
    {
      // The request commits this step.
      title: 'stopping the services',
      undo: ({ data, services }) => services.cluster.change(state => startCommands(state, data)),
    },
    { title: 'resetting', waitsFor: awaitedStop, run: reset },
    { title: 'starting the services', waitsFor: awaitedStart },
  ],
  cancellation: (_, { is_reset }) => {
    if (is_reset) throw new ShoalError('refused', 'the clones have been reset already')
    return 'the services start again with their present data'
  },
})

async function reset(task: RunningTask<Restart>): Promise<void> {
  const { data } = task
  const { cluster } = task.services
  await cluster.change(state => {
    const resets = data.clones.map(([clone, snapshot]) => findReset(state, clone, snapshot))
    const discard = { nowMs: state.time_ms, deletesSnapshots: data.deletes_snapshots }
    const [running] = checkResets(state, resets, discard)
    if (running)
      throw new ShoalError(
        'busy',
        `service ${running.settings.protocol.name} was enabled meanwhile`,
      )
    return [
      ...resetCommands(resets),
      ...startCommands(state, data),
      ...task.complete(state, { is_reset: true }),
    ]
  })
}

function findReset(state: ClusterState, id: number, snapshotId: number): Reset {
  const clone = volumeWithId(state, id)
  const source = clone && isActive(clone) ? parentOf(state, clone)?.volume : undefined
  const snapshot = source?.tree.snapshots.find(one => one.id === snapshotId)
  if (clone && source && snapshot) return { clone, parent: { volume: source, snapshot } }
  throw new ShoalError('not_found', 'a clone or its new snapshot has been deleted meanwhile', {
    next: 'repeat the reset',
  })
}

function servicesOf(state: ClusterState, { services }: Restart): Workload[] {
  return workloadsOf(state).filter(one => services.includes(one.identity))
}

function switchCommand(state: ClusterState, service: Workload, is_enabled: boolean): Command {
  return updateCommand(state, service, { ...service.settings, is_enabled })
}

function startCommands(state: ClusterState, data: Restart): Command[] {
  if (mutant('ResetLeavesServiceStopped')) return []
  const stopped = servicesOf(state, data).filter(one => !one.settings.is_enabled)
  return stopped.map(one => switchCommand(state, one, true))
}

/** The leader fences a peer that does not stop its service in time, so this wait ends. */
function awaitedStop(state: ClusterState, data: Restart): Wait | undefined {
  const isStopping = (service: Workload) =>
    !service.settings.is_enabled &&
    volumesOf(service).some(id => isAttached(volumeWithId(state, id)!))
  const service = servicesOf(state, data).find(isStopping)
  return service && { message: `stopping service ${service.settings.protocol.name}` }
}

/** A service that cannot start has a finding of its own, and does not keep the task. */
function awaitedStart(state: ClusterState, data: Restart): Wait | undefined {
  const isStarting = (service: Workload) => {
    const { is_enabled, candidates } = service.settings
    const states = candidates.map(({ peer }) => candidateState(state, service, peer))
    const mayStart = states.some(one => ['standby', 'starting', 'pending'].includes(one))
    return is_enabled && mayStart && !isServed(state, service) && service.failures.length === 0
  }
  const service = servicesOf(state, data).find(isStarting)
  return service && { message: `starting service ${service.settings.protocol.name}` }
}
