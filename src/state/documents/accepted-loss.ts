// Records when the operator has accepted a loss of data. A loss changes volumes and their snapshots without a
// write, so no list of changes shows it. Backups, mirrors, streams and restores therefore follow two rules:
// an earlier snapshot is no base for a copy of changes, and a copy that a loss has interrupted starts again.
// The data process reads these documents too (native/crates/state/src/accepted_loss.rs).
import { mutant } from '../../common/mutants.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Applied, Command, CommandOf, DocumentWrite } from '../../data/command.ts'
import { Collection, writesPerCommandMax } from '../../data/documents.ts'
import { type ClusterState, isIntact, placementsOf, type VolumeRecord } from '../../data/state.ts'
import { parentOf, policiesReadBy, volumeWithId } from '../lookups.ts'

/** The commands that give data up. Propose them only through `LossRecorder`. */
export type LossCommand = CommandOf<'pg_promote' | 'pg_abandon'>
type AnyLoss = LossCommand | CommandOf<'clear_loss'>

/** How many losses have affected a volume, and the ID of its newest snapshot at the last one. */
interface VolumeLosses {
  count: number
  newest_snapshot: number
}

/** The ID of the newest snapshot when an incarnation of the cluster began. */
interface Recovery {
  incarnation: number
  newest_snapshot: number
}

/** The losses of each volume, by its ID. */
const volumeLosses = new Collection<VolumeLosses>('volume-losses')
/** Its only document, `last`, describes the last recovery of the cluster. */
const recoveries = new Collection<Recovery>('cluster-recovery')
const noRecovery: Recovery = { incarnation: 1, newest_snapshot: 0 }
/** Release 2.0 has recorded the ID of the newest snapshot at its last loss, for all volumes together. */
const lossOfRelease2 = new Collection<number>('accepted-loss')
/** The result of `countLosses` when the last copy into some volumes began, by the ID of the first one. */
const countsAtCopy = new Collection<number>('losses-at-copy')

/** Writes the records of the losses in one cluster. */
export class LossRecorder {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /**
   * Records a loss for each volume whose content `commands` may change, and then proposes them in order. A
   * crash between the two steps costs a full copy, whereas the other order would leave a wrong one.
   */
  async propose(commands: readonly LossCommand[]): Promise<Applied[]> {
    if (commands.length === 0) return []
    await this.#record(commands)
    const outcomes = []
    for (const command of commands) outcomes.push(await this.#cluster.compareAndSet(command))
    return outcomes
  }

  /** Like `propose`, for the command that lets the abandoned ranges of a volume read as unwritten. */
  async clear(volume: number): Promise<void> {
    const command = { type: 'clear_loss', volume } as const
    await this.#record([command])
    await this.#cluster.change(() => command)
  }

  async #record(commands: readonly AnyLoss[]): Promise<void> {
    const cluster = this.#cluster
    await cluster.catchUp()
    const affected = affectedVolumes(await cluster.state(), commands)
    for (let at = 0; at < affected.length; at += writesPerCommandMax) {
      const some = affected.slice(at, at + writesPerCommandMax)
      await cluster.change(state => some.flatMap(({ id }) => lossWrites(state, id)))
    }
  }

  /**
   * Records which snapshots are older than the last recovery of the cluster. Until then, all of them count
   * as older. Idempotent.
   */
  async recordRecovery(): Promise<void> {
    await this.#cluster.change(
      recoveries.edit('last', (known, state) => {
        if (!hasUnrecordedRecovery(state)) return known
        return { incarnation: state.incarnation, newest_snapshot: newestSnapshotOf(state.volumes) }
      }),
    )
  }
}

/** Returns whether the cluster has been recovered, and `LossRecorder` has not recorded that yet. */
export function hasUnrecordedRecovery(state: ClusterState): boolean {
  return lastRecovery(state).incarnation !== state.incarnation
}

/** Returns whether a snapshot may have changed since it was taken. Both arguments are IDs. */
export function precedesAcceptedLoss(
  state: ClusterState,
  volume: number,
  snapshot: number,
): boolean {
  if (hasUnrecordedRecovery(state)) return true
  const newest = Math.max(
    volumeLosses.get(state, `${volume}`)?.newest_snapshot ?? 0,
    lastRecovery(state).newest_snapshot,
    lossOfRelease2.get(state, 'newest-snapshot') ?? 0,
  )
  return snapshot <= newest
}

/** Returns a number that grows with each loss that may affect one of these volumes. */
export function countLosses(state: ClusterState, volumes: readonly number[]): number {
  const recoveryCount = state.incarnation - noRecovery.incarnation
  const countOf = (id: number) => volumeLosses.get(state, `${id}`)?.count ?? 0
  return volumes.reduce((sum, id) => sum + countOf(id), recoveryCount)
}

/**
 * Returns whether a loss was accepted after the last `startCopy` of these volumes. A copy into them may then
 * lack data that it has written, so it must neither resume nor complete.
 */
export function interruptsCopy(state: ClusterState, volumes: readonly number[]): boolean {
  if (mutant('CopyResumesAfterLoss')) return false
  return countLosses(state, volumes) !== (countsAtCopy.get(state, `${volumes[0]}`) ?? 0)
}

/** Returns the command that ends `interruptsCopy`. Propose it in the batch that resets the copy's position. */
export function startCopy(state: ClusterState, volumes: readonly number[]): Command {
  const write = countsAtCopy.write(state, `${volumes[0]}`, countLosses(state, volumes), volumes[0])
  return { type: 'write_documents', writes: [write] }
}

function lastRecovery(state: ClusterState): Recovery {
  return recoveries.get(state, 'last') ?? noRecovery
}

function newestSnapshotOf(volumes: readonly VolumeRecord[]): number {
  return volumes
    .flatMap(volume => volume.tree.snapshots)
    .reduce((newest, { id }) => Math.max(newest, id), 0)
}

function lossWrites(state: ClusterState, id: number): DocumentWrite[] {
  const volume = volumeWithId(state, id)
  // The volume may have been purged meanwhile.
  if (!volume || !isIntact(volume)) return []
  const known = volumeLosses.get(state, `${id}`) ?? { count: 0, newest_snapshot: 0 }
  const newest_snapshot = Math.max(known.newest_snapshot, newestSnapshotOf([volume]))
  return [volumeLosses.write(state, `${id}`, { count: known.count + 1, newest_snapshot }, id)]
}

/** Returns the volumes that read data which `commands` give up. Those include clones. */
function affectedVolumes(state: ClusterState, commands: readonly AnyLoss[]): VolumeRecord[] {
  const policies = new Set<number>()
  const cleared = new Set<VolumeRecord>()
  for (const command of commands) {
    if (command.type === 'pg_promote') policies.add(command.pg.policy)
    else if (command.type === 'pg_abandon')
      for (const { pg } of command.items) policies.add(pg.policy)
    else for (const volume of clearedBy(state, command)) cleared.add(volume)
  }
  const isAffected = (volume: VolumeRecord) =>
    policiesReadBy(state, volume).some(id => policies.has(id)) ||
    withAncestors(state, volume).some(one => cleared.has(one))
  return state.volumes.filter(volume => isIntact(volume) && isAffected(volume))
}

/** Returns the volumes whose lost ranges the command clears: the named one, and its deleted ancestors. */
function clearedBy(state: ClusterState, command: CommandOf<'clear_loss'>): VolumeRecord[] {
  const named = volumeWithId(state, command.volume)
  // The cluster rejects the command for a volume that has been purged.
  if (!named) return []
  const lost = new Set(state.losses.flatMap(loss => loss.lineages.map(([lineage]) => lineage)))
  return withAncestors(state, named)
    .filter(volume => volume === named || !isIntact(volume))
    .filter(volume => placementsOf(volume).some(({ lineage }) => lost.has(lineage)))
}

function withAncestors(state: ClusterState, volume: VolumeRecord): VolumeRecord[] {
  const parent = parentOf(state, volume)
  return parent ? [volume, ...withAncestors(state, parent.volume)] : [volume]
}
