// Decides to which snapshots clones are reset, and what a reset writes (docs/internals/snapshots.md, rule
// S21). These are pure functions, which requests, schedules and the task of a reset share.

import { ShoalError } from '../../common/errors.ts'
import type { Command } from '../../data/command.ts'
import { type ClusterState, isActive, snapshotsOf, type VolumeRecord } from '../../data/state.ts'
import { refuseIfAttached } from '../../state/exports/held-elsewhere.ts'
import { targetOf } from '../../state/exports/iscsi.ts'
import { type Workload, workloadOf } from '../../state/exports/workloads.ts'
import { type OwnedSnapshot, parentOf, volumeWithId } from '../../state/lookups.ts'
import { newestInStep, noSnapshotError, snapshotsUntil } from '../../state/snapshot-choice.ts'
import { refuseOvercommit } from '../cluster/capacity/space-limits.ts'
import { checkResettable, type Discard } from './obstacles.ts'

/** A clone with the snapshot whose content it gets. */
export interface Reset {
  clone: VolumeRecord
  parent: OwnedSnapshot
}

/** Which snapshot of its source each clone gets. Without `name` and `atMs`, that is the newest. */
export interface Choice {
  /** The name after the @. */
  name?: string | undefined
  atMs?: number | undefined
  /** Returns whether the owner of the clones may read a snapshot. */
  mayRead: (snapshot: OwnedSnapshot) => boolean
}

/**
 * Chooses the new parent of each clone. Sources that were captured together get snapshots of one instant.
 * @throws ShoalError `usage` for a volume that is no clone; `not_found` if no snapshot fits `choice`.
 */
export function chooseParents(
  state: ClusterState,
  clones: readonly VolumeRecord[],
  choice: Choice,
): Reset[] {
  const present = clones.map(clone => ({ clone, parent: requireParent(state, clone) }))
  const sources = new Map(present.map(({ parent }) => [parent.volume.id, parent.volume]))
  const offers = [...sources.values()]
    .map(volume => ({ volume, candidates: candidatesOf(volume, choice) }))
    .filter(one => one.candidates.length > 0)
  const newest = newestInStep(offers.map(one => one.candidates))
  const chosen = new Map(offers.map(({ volume }, index) => [volume.id, newest[index]!]))
  const isExplicit = choice.name !== undefined || choice.atMs !== undefined
  return present.map(({ clone, parent }) => {
    const snapshot = chosen.get(parent.volume.id)
    if (!snapshot && isExplicit) throw noParentError(clone, parent, choice)
    // The clone of a live volume has a hidden parent, which can be newer than every snapshot.
    const isHiddenNewer =
      parent.snapshot.state === 'deleted' && parent.snapshot.id > (snapshot?.id ?? 0)
    const stays = !snapshot || (isHiddenNewer && !isExplicit)
    return { clone, parent: stays ? parent : { volume: parent.volume, snapshot } }
  })
}

function requireParent(state: ClusterState, clone: VolumeRecord): OwnedSnapshot {
  const parent = parentOf(state, clone)
  if (parent) return parent
  throw new ShoalError('usage', `${clone.name} is not a clone, or has been flattened`, {
    next: `to return it to a snapshot of its own: shoal snapshot rollback ${clone.name}@NAME`,
  })
}

function candidatesOf(volume: VolumeRecord, { name, atMs = Infinity, mayRead }: Choice) {
  if (!isActive(volume) && !volume.keeps_snapshots) return []
  const all =
    name === undefined
      ? snapshotsUntil(volume, atMs)
      : snapshotsOf(volume).filter(one => one.name === name)
  return all.filter(snapshot => mayRead({ volume, snapshot }))
}

function noParentError(clone: VolumeRecord, present: OwnedSnapshot, choice: Choice): ShoalError {
  const { volume } = present
  // The names and times of the snapshots of another project are not shown.
  const isOpen = [present.snapshot, ...snapshotsOf(volume)].every(snapshot =>
    choice.mayRead({ volume, snapshot }),
  )
  if (!isOpen || !isActive(volume))
    return new ShoalError('not_found', `the source of ${clone.name} offers no such snapshot`, {
      why: 'it may have been deleted, or may not have been granted to the project',
    })
  if (choice.name === undefined) return noSnapshotError(volume, choice.atMs!)
  return new ShoalError('not_found', `snapshot ${volume.name}@${choice.name} does not exist`, {
    next: `list the snapshots: shoal snapshot list ${volume.name}`,
  })
}

/**
 * Returns the running service of a clone if a restart lets it start afresh. The clients of a share or an
 * export are on other machines, and would continue with what they have cached.
 */
export function restartableServiceOf(state: ClusterState, clone: number): Workload | undefined {
  const workload = workloadOf(state, clone)
  if (!workload?.settings.is_enabled) return undefined
  return ['unit', 'domain'].includes(workload.settings.protocol.kind) ? workload : undefined
}

/**
 * Checks that the clones can be reset together, and returns the services that must stop for it.
 * @throws ShoalError `busy` if one is in use otherwise; the errors of `checkResettable`.
 */
export function checkResets(
  state: ClusterState,
  resets: readonly Reset[],
  discard: Discard,
): Workload[] {
  const services = new Set<Workload>()
  const growths = new Map<number, number>()
  for (const { clone, parent } of resets) {
    const service = restartableServiceOf(state, clone.id)
    if (service) services.add(service)
    else refuseInUse(state, clone)
    checkResettable(state, clone, discard)
    const growth = parent.snapshot.size_bytes - clone.size_bytes
    if (growth > 0) growths.set(clone.policy, (growths.get(clone.policy) ?? 0) + growth)
  }
  for (const [policy, bytes] of growths) refuseOvercommit(state, policy, bytes)
  const ids = new Set(resets.map(one => one.clone.id))
  for (const service of services) refusePartOfService(state, service, ids)
  return [...services]
}

function refuseInUse(state: ClusterState, clone: VolumeRecord): void {
  refuseIfAttached(state, clone)
  const isServed = state.services.some(one => one.volume === clone.id && one.settings.is_enabled)
  if (!isServed && !targetOf(state, clone.id)?.is_enabled) return
  throw new ShoalError('busy', `${clone.name} is exported`, {
    next: `disconnect its hosts, then: shoal export set ${clone.name} --disable`,
  })
}

/** A database would start with the data of one day and the log of another. */
function refusePartOfService(state: ClusterState, service: Workload, ids: ReadonlySet<number>) {
  const { name, volumes } = service.settings.protocol
  const omitted = volumes.find(({ id }) => !ids.has(id) && volumeWithId(state, id)?.parent)
  if (!omitted) return
  throw new ShoalError('busy', `service ${name} also uses the clone ${omitted.name}`, {
    next: `reset both together; or first: shoal service set ${name} --disable`,
  })
}

/** Returns the commands that reset clones which are not in use, and delete their snapshots. */
export function resetCommands(resets: readonly Reset[]): Command[] {
  if (resets.length === 0) return []
  const snapshots = resets.flatMap(({ clone }) =>
    snapshotsOf(clone).map((one): [number, number] => [clone.id, one.id]),
  )
  const clones = resets.map(({ clone, parent }): [number, number] => [clone.id, parent.snapshot.id])
  const reset: Command = { type: 'reset_clones', clones }
  return snapshots.length > 0 ? [{ type: 'delete_snapshots', snapshots }, reset] : [reset]
}
