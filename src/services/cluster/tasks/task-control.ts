// Implements `shoal task show`, `pause`, `resume` and `cancel`. It translates the ID of a task into the
// cluster command that controls it. The API routes call this service.

import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { PausableTask } from '../../../data/command.ts'
import {
  type ClusterState,
  conversionOf,
  policyName,
  type VolumeRecord,
} from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import {
  cancelConversion,
  finishedError,
  refuseIfFinished,
  refuseIrreversible,
} from '../../../state/conversion.ts'
import {
  pendingConversionOf,
  pendingConversions,
  waitingVolumes,
} from '../../../state/documents/pending-conversions.ts'
import { dueSourceWipes, sourceWipes } from '../../../state/documents/source-wipes.ts'
import { orderWipe } from '../../../state/documents/wipes.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import type { RecordedTasks } from '../../tasks/recorded-tasks.ts'
import type { TaskView } from '../../tasks/task-view.ts'
import type { PlacementService } from '../planning/placement-service.ts'
import type { Replacements } from '../replacement/replacements.ts'
import { allSweeps } from '../sweeps.ts'
import { volumesWithWipeTask } from './layer-tasks.ts'
import { type Movement, rebalanceId, rebuildId } from './movement.ts'
import { idleScrubTask, type RunningScrub, scrubbedDisk } from './scrub-tasks.ts'

/** Dependencies of `TaskControl`. */
export interface TaskControlInit {
  movement: Movement
  placement: PlacementService
  replacements: Replacements
  /**
   * The service that cancels the tasks of backups and mirrors. It returns undefined for any other
   * task.
   */
  protection: { planCancellation: (id: string) => Promise<Cancellation | undefined> }
  recorded: RecordedTasks
  list: () => Promise<TaskView[]>
  runningScrubs: () => Promise<readonly RunningScrub[]>
}

/** The task service. Its methods throw `not_found` for a task that does not exist. */
export class TaskControl {
  readonly #cluster: ClusterPort
  readonly #init: TaskControlInit

  constructor(cluster: ClusterPort, init: TaskControlInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Returns a task, or its outcome. The rebuild, the rebalance and the scrub of a disk exist even without
   * work. A caller with a `prefix` finds only the tasks that such a caller has started.
   */
  async show(id: string, prefix: string | null = null): Promise<TaskView> {
    const recorded = await this.#init.recorded.find(id, prefix)
    if (recorded) return recorded
    const requested = await this.#init.recorded.findByWork(id, prefix)
    const work =
      prefix === null ? (await this.#init.list()).find(task => task.id === id) : undefined
    if (work) return requested ? { ...work, task: requested.id } : work
    if (requested) return requested
    if (prefix !== null) throw await this.#noSuchTask(id, prefix)
    if (id === rebalanceId || id === rebuildId) return this.#init.movement.idleTask(id)
    const disk = scrubbedDisk(id)
    const state = disk === null ? null : await this.#cluster.state()
    if (!state?.disks.some(one => one.id === disk)) throw await this.#noSuchTask(id, prefix)
    const last = await this.#init.recorded.lastOutcome(id, prefix)
    return { ...idleScrubTask(state, disk!), ...(last && { task: last.id }) }
  }

  /** A name finds only a running task, so the error leads to the latest outcome of that name. */
  async #noSuchTask(id: string, prefix: string | null): Promise<ShoalError> {
    const last = await this.#init.recorded.lastOutcome(id, prefix)
    if (!last) return noSuchTask(id)
    return new ShoalError('not_found', `no task ${id} is running`, {
      why: `at ${last.ended_at}, ${last.message}`,
      next: `shoal task show ${last.id}`,
      data: { task: last.id },
    })
  }

  /**
   * Pauses or resumes a task, and returns the task that this applied to. A drain or a replacement is
   * part of the rebalance, and a resync is part of the rebuild. Idempotent.
   * @throws ShoalError `unsupported` for the preparation of a disk.
   */
  async setPaused(id: string, isPaused: boolean): Promise<TaskView> {
    const task = await this.#controlled(await this.show(id))
    if ([rebalanceId, 'drain', 'replace', 'replace_disk'].includes(task.kind)) {
      await this.#init.movement.pause(isPaused)
      return this.show(rebalanceId)
    }
    const target = pausableTask(await this.#cluster.state(), task)
    await this.#cluster.change(() => ({ type: 'pause_task', task: target, is_paused: isPaused }))
    // A sweep that was nearly complete may have finished meanwhile.
    return this.show(target.kind === 'rebuild' ? rebuildId : id).catch(thrown => {
      if (!(thrown instanceof ShoalError && thrown.code === 'not_found')) throw thrown
      return { ...task, state: 'done' }
    })
  }

  /**
   * Abandons a flatten, a scrub, a drain, a replacement, a backup, a restore, or a change of policy
   * or key, which is reversed. A dry run only checks. The result's message describes what remains.
   * @throws ShoalError `refused` for any other task.
   */
  async cancel(id: string, isDryRun: boolean, prefix: string | null = null): Promise<TaskView> {
    const named = await this.show(id, prefix)
    if (prefix !== null && isRewrite(named))
      throw new ShoalError('denied', `cancelling ${id} is not allowed with the token of a project`)
    const task = await this.#controlled(named)
    if (task.started_at !== undefined) return this.#init.recorded.cancel(task, isDryRun)
    if (task.kind === 'scrub' && task.state === 'done') return task
    const { effect, run } = await this.#planCancellation(task)
    if (isDryRun) return { ...task, message: effect }
    await run()
    return { ...task, state: 'cancelled', message: effect, rate: null, eta_seconds: null }
  }

  /**
   * Returns the listed work of a rewrite, which the head's commands pause and cancel. Other tasks stay
   * as they are.
   */
  async #controlled(task: TaskView): Promise<TaskView> {
    if (!isRewrite(task) || task.started_at === undefined) return task
    const names = await this.#init.recorded.workOf(task.id)
    return (await this.#init.list()).find(one => names.includes(one.id)) ?? task
  }

  async #planCancellation(task: TaskView): Promise<Cancellation> {
    if (task.kind === 'drain') return this.#planUndrain(task.id)
    if (task.kind === 'replace') return this.#init.replacements.planCancellation(task.id)
    if (task.kind === 'scrub') return this.#planEndOfScrub(task.id)
    const ofProtection = await this.#init.protection.planCancellation(task.id)
    if (ofProtection) return ofProtection
    const state = await this.#cluster.state()
    const waiting = waitingVolumes(state).find(one => `convert-${one.name}` === task.id)
    if (waiting) {
      return {
        effect: `${waiting.name} keeps its key and its policy, but not the snapshots that have been deleted`,
        run: () => this.#cluster.change(now => cancelWaiting(now, waiting)),
      }
    }
    const wiping = volumesWithWipeTask(state).find(one => `convert-${one.name}` === task.id)
    if (wiping) {
      return {
        effect: `${wiping.name} keeps its new key, but its old blocks stay readable on the disks`,
        run: () => this.#cluster.change(now => orderWipe(now, wiping.id, 'cancelled')),
      }
    }
    const purged = dueSourceWipes(state).find(one => one.task === task.id)
    if (purged) {
      return {
        effect: `the blocks of the purged volume ${purged.name} stay readable on the disks`,
        run: () => this.#cluster.change(sourceWipes.edit(`${purged.id}`, () => undefined)),
      }
    }
    const sweep = allSweeps(state).find(one => one.id === task.id)
    if (!sweep) throw notCancellable(task)
    const { id: volume, name } = sweep.volume
    if (sweep.kind === 'flatten') {
      return {
        effect: `${name} remains a clone, and keeps the data that has been copied`,
        run: () =>
          this.#cluster.change(() => ({ type: 'cancel_task', task: { kind: 'flatten', volume } })),
      }
    }
    if (sweep.kind !== 'convert') throw notCancellable(task)
    refuseIrreversible(state, sweep.volume)
    return {
      effect: describeReturn(state, sweep.volume),
      run: () =>
        this.#cluster.change(now => {
          const current = volumeWithId(now, volume)
          if (!current?.conversion) throw finishedError(name)
          refuseIrreversible(now, current)
          return {
            writes: cancelConversion(current),
            reply: after => refuseIfFinished(after.state, current),
          }
        }),
    }
  }

  #planUndrain(id: string): Cancellation {
    const [, what, name] = /^drain-(disk|peer)-(.+)$/.exec(id)!
    const change =
      what === 'disk'
        ? ({ type: 'disk_state', disk: Number(name), state: 'in' } as const)
        : ({ type: 'peer_state', peer: name!, state: 'in' } as const)
    return {
      effect: `${what} ${name} is in, and its share of the data moves back`,
      run: () => this.#init.placement.change(change),
    }
  }

  async #planEndOfScrub(id: string): Promise<Cancellation> {
    const disk = scrubbedDisk(id)!
    const running = (await this.#init.runningScrubs()).find(one => one.disk === disk)
    if (!running) {
      throw new ShoalError('not_found', `no scrub is running on disk ${disk}`, {
        next: `to let later scrubs run: shoal task resume ${id}`,
      })
    }
    const task = { kind: 'scrub', disk, scrub: running.order } as const
    return {
      effect: 'the scrub ends without a result, and that of a volume does so on all disks',
      run: () => this.#cluster.change(() => ({ type: 'cancel_task', task })),
    }
  }
}

interface Cancellation {
  effect: string
  run: () => Promise<unknown>
}

/** Returns the write that cancels a change which waits for the snapshots of its volume. */
function cancelWaiting(state: ClusterState, { id, name }: VolumeRecord): Write {
  const volume = volumeWithId(state, id)
  if (volume && pendingConversionOf(state, volume))
    return pendingConversions.write(state, String(id), undefined)
  throw new ShoalError('conflict', `the change of ${name} was not cancelled`, {
    why: 'it has just begun to copy the data, or has ended',
    next: `to reverse it, repeat the command: shoal task cancel convert-${name}`,
  })
}

function isRewrite({ kind }: TaskView): boolean {
  return kind === 'flatten' || kind === 'convert'
}

function noSuchTask(id: string): ShoalError {
  return new ShoalError('not_found', `no such task: ${id}`, {
    why: 'it has finished or was never started',
    next: 'shoal task list shows the current tasks, and with --finished those that have ended',
  })
}

function describeReturn(state: ClusterState, volume: VolumeRecord): string {
  const { name, conversion, rekey } = volume
  const { from, to } = conversionOf(volume)!
  const old = rekey
    ? 'the key that it had, if any'
    : `policy ${policyName(state, conversion?.phase === 'reversing' ? to : from)}`
  if (conversion?.phase === 'draining') return `${name} keeps ${old}`
  return `${name} returns to ${old}, with all of its writes: shoal task show convert-${name}`
}

function pausableTask(state: ClusterState, task: TaskView): PausableTask {
  if (task.kind === rebuildId || task.kind === 'resync') return { kind: 'rebuild' }
  if (task.kind === 'scrub') return { kind: 'scrub', disk: scrubbedDisk(task.id)! }
  const sweep = allSweeps(state).find(one => one.id === task.id)
  if (sweep) return { kind: sweep.kind === 'merge' ? 'merge' : 'copy', volume: sweep.volume.id }
  if (task.started_at || ['backup', 'restore', 'verify', 'mirror', 'convert'].includes(task.kind)) {
    throw new ShoalError('unsupported', `${task.id} cannot be paused as a task`, {
      next: `see how to stop it: shoal task cancel ${task.id} --dry-run`,
    })
  }
  throw new ShoalError('unsupported', `${task.id} cannot be paused`, {
    why: 'it has just ended, or is a step of a command that is waiting for it',
    next: `shoal task show ${task.id}`,
  })
}

const rebuildReason = 'the data would be left without its redundancy'
const cancelRefusals: Record<string, string> = {
  merge: 'the snapshots are already deleted, and only the merge frees their space',
  rebalance: 'it follows from the disks and policies; revert the change that caused it instead',
  rebuild: rebuildReason,
  resync: rebuildReason,
}

function notCancellable({ id, kind }: TaskView): ShoalError {
  const why = cancelRefusals[kind]
  return new ShoalError('refused', `${id} cannot be cancelled`, {
    why: why ?? 'it is a step of a command that is waiting for it',
    next: why ? `pause it instead: shoal task pause ${id}` : `shoal task show ${id}`,
  })
}
