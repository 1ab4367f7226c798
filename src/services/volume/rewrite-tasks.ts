// The tasks of a flatten and of a change of policy or key (docs/internals/tasks.md). The volume's head
// does the work. A task waits for it, and then reads its outcome from the volume.

import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import { type ClusterState, isActive, policyName, type VolumeRecord } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import {
  type Ending,
  isVisibleWith,
  newTaskId,
  startTask,
  toTaskError,
} from '../../state/documents/tasks.ts'
import { keyIdOf, wipeOf } from '../../state/documents/wipes.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { copyProgress, wipeProgress } from '../cluster/tasks/layer-tasks.ts'
import { defineTask, type TaskKind, type Wait } from '../tasks/task-kind.ts'
import { settleFollowers } from '../tasks/task-steps.ts'

/** The data of a task's record: the ID of the volume, and what it is to become. */
export type Rewrite = { volume: number } & (
  | { goal: 'flat' }
  | { goal: 'policy'; policy: number }
  /** `old_key` is the ID of the key that is to be replaced, or null if any key will do. */
  | { goal: 'key'; old_key: string | null }
)

/** Who starts a task: the ID of this peer, and the prefix of the caller. */
export interface Starter {
  peer: number
  prefix: Caller['prefix']
}

function kindNamed(name: 'flatten' | 'convert'): TaskKind<Rewrite> {
  return {
    name,
    listedAs: (state, { volume }) => [`${name}-${volumeWithId(state, volume)?.name}`],
    steps: [{ title: 'finishing', waitsFor: progressOf }],
    ending: endingOf,
    // While the work is listed, `TaskControl` cancels that instead, and the task then finds its outcome.
    cancellation: (state, { volume }) => {
      throw new ShoalError(
        'refused',
        `the ${name} task of ${volumeWithId(state, volume)?.name} has just ended`,
      )
    },
  }
}

/** The kind of task that makes a clone independent. */
export const flattenTask = defineTask(kindNamed('flatten'))
/** The kind of task that moves a volume to another policy or key. */
export const convertTask = defineTask(kindNamed('convert'))

/**
 * Returns the ID of the task that keeps the outcome of a rewrite, and the writes for the commit that
 * begins the rewrite. If it has begun earlier, so that it is not `isNew`, a task that the caller can
 * see is used again.
 */
export function trackRewrite(
  state: ClusterState,
  data: Rewrite,
  { isNew, ...starter }: Starter & { isNew: boolean },
): { task: string; writes: Write[] } {
  const kind = data.goal === 'flat' ? flattenTask : convertTask
  const settled = [flattenTask, convertTask].map(one =>
    settleFollowers(state, one, ({ volume }) => volume === data.volume),
  )
  const same = settled
    .flatMap(one => one.waiting)
    .find(one => hasSameGoal(one.data, data) && isVisibleWith(state, starter.prefix, one))
  if (same && !isNew) return { task: same.id, writes: [] }
  const { name } = volumeWithId(state, data.volume)!
  const id = newTaskId(`${kind.name}-${name}`)
  const title = titleOf(state, name, data)
  const start = startTask(state, { id, kind, title, data, destinations: [], ...starter })
  return { task: id, writes: [...settled.flatMap(one => one.writes), start] }
}

function hasSameGoal(one: Rewrite, other: Rewrite): boolean {
  if (one.goal === 'policy' && other.goal === 'policy') return one.policy === other.policy
  return one.goal === other.goal
}

function titleOf(state: ClusterState, name: string, data: Rewrite): string {
  if (data.goal === 'policy')
    return `the move of ${name} to policy ${policyName(state, data.policy)}`
  return `the ${data.goal === 'flat' ? 'flatten' : 'encryption'} of ${name}`
}

function progressOf(state: ClusterState, data: Rewrite): Wait | undefined {
  const volume = volumeWithId(state, data.volume)
  if (!volume || !isActive(volume)) return undefined
  const isWiping =
    data.goal === 'key' && hasNewKey(volume, data) && wipeOf(state, volume)?.state === 'running'
  const progress =
    copyProgress(state, volume) ?? (isWiping ? wipeProgress(state, volume) : undefined)
  return progress && { ...progress, total: 100, unit: 'percent' }
}

/** Returns how a rewrite has ended. It must have no progress any more. */
function endingOf(state: ClusterState, data: Rewrite): Ending {
  const volume = volumeWithId(state, data.volume)
  if (!volume || !isActive(volume))
    return cancelled('the volume was deleted before the task had ended', null)
  const shortfall = shortfallOf(state, volume, data)
  return shortfall ?? { state: 'done', result: { volume: volume.name } }
}

function shortfallOf(state: ClusterState, volume: VolumeRecord, data: Rewrite): Ending | undefined {
  const { name } = volume
  switch (data.goal) {
    case 'flat':
      return volume.parent
        ? cancelled(`${name} remains a clone`, `shoal volume flatten ${name}`)
        : undefined
    case 'policy': {
      if (volume.policy === data.policy) return undefined
      const again = `shoal volume set ${name} --policy ${policyName(state, data.policy)}`
      return cancelled(`${name} keeps policy ${policyName(state, volume.policy)}`, again)
    }
    case 'key': {
      const encrypt = `shoal volume set ${name} --encrypt`
      if (keyIdOf(volume.encryption) === null) return cancelled(`${name} is not encrypted`, encrypt)
      if (!hasNewKey(volume, data))
        return cancelled(`${name} has its old key`, `shoal volume set ${name} --rekey`)
      const isWiped = wipeOf(state, volume)?.state !== 'cancelled'
      return isWiped
        ? undefined
        : cancelled(`the old blocks of ${name} are still on the disks`, encrypt)
    }
  }
}

function hasNewKey({ encryption }: VolumeRecord, { old_key }: { old_key: string | null }): boolean {
  return keyIdOf(encryption) !== old_key
}

function cancelled(remains: string, command: string | null): Ending {
  const next = command && `start it again: ${command}`
  return { state: 'cancelled', error: toTaskError(new ShoalError('conflict', remains, { next })) }
}
