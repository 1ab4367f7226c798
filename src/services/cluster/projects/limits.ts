// Decides what a command adds to each project, and whether the limits allow that. These are pure functions
// of the cluster state, which src/daemon/admission.ts applies to every transaction.

import { formatInterval } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { undoLabel } from '../../../common/labels.ts'
import { formatSize } from '../../../common/units.ts'
import type { Command, CommandOf } from '../../../data/command.ts'
import {
  type ClusterState,
  isRecycled,
  policyName,
  type VolumeRecord,
} from '../../../data/state.ts'
import { createdId } from '../../../data/transaction.ts'
import { writesBackupTask } from '../../../state/backup-queue.ts'
import { projectIo } from '../../../state/documents/project-io.ts'
import {
  keepsDeleted,
  type Project,
  projectLookup,
  projects,
} from '../../../state/documents/projects.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import {
  accountOf,
  countInProject,
  countVolumes,
  isOutOfSpace,
  type ProjectCounts,
  reservedBytes,
  volumesOfProject,
} from './records.ts'
import { refuseIfRemoving } from './removals.ts'

/** The number of snapshots by which the undo snapshots of rollbacks may exceed the limit of a project. */
const undoAllowance = 64

/** What a command would add to a project, for one volume name. */
interface Demand extends Partial<ProjectCounts> {
  name: string
  policy?: number
  lockMs?: number | null
  /** Whether the volume's data already counts towards the project's used space. */
  isStored?: boolean
}

type Rule<T extends Command['type']> = (command: CommandOf<T>, state: ClusterState) => Demand[]

/**
 * For each kind of command that a project can refuse, the rule that computes what it adds. The
 * snapshots of backups and mirrors count, but are never refused: only a caller who is not limited
 * to a project can set those up, and they protect its data.
 */
const rules: { [T in Command['type']]?: Rule<T> } = {
  create_volume: command => [newVolume(command)],
  start_restore: ({ volume }) => [newVolume(volume)],
  create_mirror: ({ volumes }) =>
    volumes.role === 'secondary' ? volumes.volumes.map(newVolume) : [],
  change_mirror: ({ key, change }, state) => {
    if (change.step !== 'begin') return []
    const ids = state.sites.mirrors.find(one => one.key === key)?.volumes ?? []
    return ids.flatMap((id, at) => growth(state, id, change.sizes[at] ?? 0))
  },
  resize_volume: ({ volume, size_bytes }, state) => growth(state, volume, size_bytes),
  clone_snapshot: ({ volume, snapshot, names, policy, options }, state) =>
    withId(state, volume).flatMap(source => {
      const origin = source.tree.snapshots.find(one => one.id === snapshot)
      const size_bytes = options?.size_bytes ?? origin?.size_bytes ?? 0
      return names.map(name => newVolume({ name, size_bytes, policy: policy ?? source.policy }))
    }),
  reset_clones: ({ clones }, state) =>
    clones.flatMap(([id, snapshot]) => {
      const [source] = withId(state, volumeWithId(state, id)?.parent?.volume ?? 0)
      const parent = source?.tree.snapshots.find(one => one.id === snapshot)
      return growth(state, id, parent?.size_bytes ?? 0)
    }),
  // Every reservation begins with a plan, whichever command needs it (src/data/reservations.ts).
  plan_reservation: ({ volume, need }, state) =>
    withId(state, volume).map(one => {
      const missing = (need?.size_bytes ?? 0) - reservedBytes(one, state.time_ms)
      return { name: one.name, reserved: Math.max(0, missing) }
    }),
  rename_volume: ({ volume, name }, state) => arrival(state, volume, name),
  restore_volume: ({ volume, name }, state) => arrival(state, volume, name),
  convert_volume: ({ volume, policy }, state) =>
    withId(state, volume).map(({ name }) => ({ name, policy })),
  begin_snapshots: ({ snapshots, lock_ms: lockMs }, state) =>
    snapshots.flatMap(({ volume, labels = {} }) =>
      withId(state, volume).map(({ name }) => {
        const isFree = undoLabel in labels && hasRoomForUndo(state, name)
        return { name, snapshots: isFree ? 0 : 1, lockMs }
      }),
    ),
  lock_snapshot: ({ volume, lock_ms: lockMs }, state) =>
    withId(state, volume).map(({ name }) => ({ name, lockMs })),
  batch: ({ commands }, state) => {
    const isExempt = (one: Command) =>
      one.type === 'begin_snapshots' && commands.some(writesBackupTask)
    const demands = commands.flatMap(one => (isExempt(one) ? [] : demandsOf(one, state)))
    const plans = commands.flatMap(one =>
      one.type === 'plan_reservation' && one.volume === createdId ? (one.need ?? []) : [],
    )
    const completions = demands
      .filter(one => one.volumes)
      .flatMap(({ name }) => plans.map(one => ({ name, reserved: one.size_bytes })))
    return [...demands, ...completions]
  },
}

/**
 * A project at its limit of snapshots can still roll back. The bound keeps it from taking snapshots
 * that way.
 */
function hasRoomForUndo(state: ClusterState, name: string): boolean {
  const project = projectLookup(state)(name)
  if (!project) return true
  const { snapshots } = countInProject(project, volumesOfProject(state, project))
  return (
    snapshots < (project.snapshots_max ?? Infinity) + undoAllowance && !isOutOfSpace(state, project)
  )
}

function demandsOf(command: Command, state: ClusterState): Demand[] {
  return (rules[command.type] as Rule<Command['type']> | undefined)?.(command, state) ?? []
}

/**
 * Returns the volume with this ID as a list, which is empty for an unknown ID. The state machine
 * rejects a command that names such a volume.
 */
function withId(state: ClusterState, id: number): VolumeRecord[] {
  const volume = volumeWithId(state, id)
  return volume ? [volume] : []
}

function newVolume(volume: { name: string; size_bytes: number; policy: number }): Demand {
  return { name: volume.name, size: volume.size_bytes, volumes: 1, policy: volume.policy }
}

function growth(state: ClusterState, id: number, size: number): Demand[] {
  const smaller = withId(state, id).filter(one => one.size_bytes < size)
  return smaller.map(({ name, size_bytes }) => ({ name, size: size - size_bytes }))
}

/**
 * Returns what a volume adds to a project when it gets the name `name`. A volume that stays in its
 * project adds only what it has released in the recycle bin.
 */
function arrival(state: ClusterState, id: number, name: string): Demand[] {
  const projectOf = projectLookup(state)
  const project = projectOf(name)
  if (!project) return []
  return withId(state, id).map(one => {
    const whole = countVolumes([one])
    const reserved = one.is_thick ? one.size_bytes : 0
    if (projectOf(one.name) !== project) return { name, policy: one.policy, ...whole, reserved }
    const counted = countInProject(project, [one])
    return {
      name,
      size: whole.size - counted.size,
      volumes: whole.volumes - counted.volumes,
      snapshots: whole.snapshots - counted.snapshots,
      reserved: isRecycled(one) ? reserved : 0,
      isStored: true,
    }
  })
}

/** Whether any project could refuse a command of this kind. */
export function isLimitedByProjects(command: Command): boolean {
  return command.type in rules
}

/**
 * Checks a command against the limits of the projects.
 * @throws ShoalError `no_space` or `refused`; `busy` for a volume that enters a project during its removal.
 */
export function checkProjects(state: ClusterState, command: Command): void {
  for (const [project, added] of additionsOf(state, command)) {
    const excess = excessOf(state, project, added)
    if (excess) throw excess
  }
}

/**
 * Checks the limits on policies, locks and used space, and returns what the command adds to the
 * counts that are limited, by project.
 * @throws ShoalError `refused` for a policy or a lock; `no_space` if the project uses too much space.
 */
function additionsOf(state: ClusterState, command: Command): Map<Project, ProjectCounts> {
  if (projects.all(state).size === 0) return new Map()
  const projectOf = projectLookup(state)
  const additions = new Map<Project, ProjectCounts>()
  for (const demand of demandsOf(command, state)) {
    const project = projectOf(demand.name)
    if (!project) continue
    // A project is suspended throughout its removal. No other one needs to conflict with the tasks.
    if (demand.volumes && projectIo.get(state, project.prefix)?.suspended)
      refuseIfRemoving(state, project.name)
    refuseOptions(state, project, demand)
    const added = countNames.filter(count => demand[count])
    if (added.length > 0 && !demand.isStored) refuseOutOfSpace(state, project)
    if (added.some(count => project[limitOf[count]] !== null))
      additions.set(project, sumCounts([additions.get(project) ?? {}, demand]))
  }
  return additions
}

const limitOf = {
  volumes: 'volumes_max',
  size: 'size_max',
  snapshots: 'snapshots_max',
  reserved: 'used_max',
} as const
const countNames = ['volumes', 'size', 'snapshots', 'reserved'] as const

/** Adds up the counts of several projects or requests, field by field. */
export function sumCounts(parts: readonly Partial<ProjectCounts>[]): Required<ProjectCounts> {
  const sum = (count: keyof ProjectCounts) => parts.reduce((all, one) => all + (one[count] ?? 0), 0)
  return {
    size: sum('size'),
    volumes: sum('volumes'),
    snapshots: sum('snapshots'),
    reserved: sum('reserved'),
  }
}

/**
 * Checks the length of a snapshot's lock against the limit of its project.
 * @throws ShoalError `refused` if the project of the volume `name` forbids a lock of this length.
 */
export function refuseProjectLock(state: ClusterState, name: string, lockMs: number | null): void {
  const project = projectLookup(state)(name)
  if (project) refuseOptions(state, project, { name, lockMs })
}

function refuseOptions(state: ClusterState, project: Project, { policy, lockMs }: Demand): void {
  const { name, policies, lock_max_ms } = project
  if (policy !== undefined && policies !== null && !policies.includes(policy)) {
    const allowed = state.policies.filter(one => policies.includes(one.id)).map(one => one.name)
    throw policyError(name, policyName(state, policy), allowed)
  }
  if (lock_max_ms === null || (lockMs ?? 0) <= lock_max_ms) return
  const limit = lock_max_ms === 0 ? '0s' : formatInterval(lock_max_ms)
  throw new ShoalError('refused', `a lock may last at most ${limit} in project ${name}`, {
    next: `choose a shorter lock, or have an admin raise the limit: shoal project set ${name} --lock-max DURATION`,
  })
}

/** Returns the refusal of a policy that is not among those `allowed` in the project `name`. */
export function policyError(name: string, policy: string, allowed: readonly string[]): ShoalError {
  return new ShoalError('refused', `project ${name} may not use policy ${policy}`, {
    why: `it is limited to these policies: ${allowed.join(', ') || 'none that still exists'}`,
    next: `choose one with --policy, or have an admin change the list: shoal project set ${name} --policy POLICY`,
  })
}

/** Describes a project for which `isOutOfSpace` holds, and the way out. */
export function describeOutOfSpace(state: ClusterState, project: Project) {
  const { name, used_max } = project
  const { used, snapshots, recycled, unwritten } = accountOf(state, project)
  const thick = unwritten > 0 ? `; thick volumes reserve ${formatSize(unwritten)} more` : ''
  return {
    message: `project ${name} uses ${formatSize(used)}, more than its limit of ${formatSize(used_max!)}`,
    why: `its snapshots hold ${formatSize(snapshots)}, and the recycle bin ${formatSize(recycled)}${thick}`,
    next: `delete snapshots, or purge deleted volumes; or raise the limit: shoal project set ${name} --used-max SIZE`,
  }
}

/** @throws ShoalError `no_space` if the project holds more than its limit. */
export function refuseOutOfSpace(state: ClusterState, project: Project): void {
  if (!isOutOfSpace(state, project)) return
  const { message, ...advice } = describeOutOfSpace(state, project)
  throw new ShoalError('no_space', message, advice)
}

/**
 * Returns the error for `added` if it would exceed a limit, or null. A
 * count that is above its limit does not prevent the growth of another.
 */
export function excessOf(
  state: ClusterState,
  project: Project,
  added: ProjectCounts,
): ShoalError | null {
  const volumes = volumesOfProject(state, project)
  const counts = { ...countInProject(project, volumes), reserved: accountOf(state, project).used }
  const total = sumCounts([counts, added])
  const count = countNames.find(
    one => (added[one] ?? 0) > 0 && total[one] > (project[limitOf[one]] ?? Infinity),
  )
  if (count === undefined) return null
  if (count === 'reserved') return reservationError(project, counts.reserved, added.reserved!)
  const show = count === 'size' ? formatSize : String
  const noun = count === 'size' ? 'of volumes' : count
  const recycled = countInProject(project, volumes.filter(isRecycled))[count]
  const inBin = recycled > 0 ? `, including ${show(recycled)} in the recycle bin` : ''
  const limit = `${show(project[`${count}_max`]!)} ${noun}`
  const flag = `--${count}-max ${count === 'size' ? 'SIZE' : 'COUNT'}`
  const ofVolumes = keepsDeleted(project) ? 'have an admin purge deleted volumes' : 'delete volumes'
  const remedy = count === 'snapshots' ? 'delete snapshots' : ofVolumes
  return new ShoalError('no_space', `project ${project.name} would exceed its limit of ${limit}`, {
    why: `it has ${show(counts[count])}${inBin}, and this would add ${show(added[count])}`,
    next: `${remedy}, or have the limit raised: shoal project set ${project.name} ${flag}`,
  })
}

function reservationError({ name, used_max }: Project, used: number, added: number): ShoalError {
  const message = `project ${name} would exceed its limit of ${formatSize(used_max!)} of used space`
  return new ShoalError('no_space', message, {
    why: `it uses ${formatSize(used)}, and thick volumes would reserve ${formatSize(added)} more`,
    next: `use thin volumes, or have the limit raised: shoal project set ${name} --used-max SIZE`,
  })
}
