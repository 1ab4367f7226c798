// Implements `shoal snapshot rollback`. Several volumes are rolled back in one transaction, and their undo
// snapshots form a group, so a database is never left with its data and its log at different instants.

import type { Static } from 'typebox'
import { isOutage, ShoalError, toShoalError } from '../../../common/errors.ts'
import { undoLabel } from '../../../common/labels.ts'
import { timeStamp } from '../../../common/names.ts'
import type { Random } from '../../../common/random.ts'
import type { Caller } from '../../../common/roles.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState } from '../../../data/state.ts'
import { refuseIfAttached } from '../../../state/exports/held-elsewhere.ts'
import { findSnapshot, fullName, type OwnedSnapshot } from '../../../state/lookups.ts'
import { endRestoreAdvice } from '../../../state/restore-advice.ts'
import {
  brokenGroups,
  findSnapshotsAt,
  hasGroupSize,
  otherMembers,
} from '../../../state/snapshot-choice.ts'
import type { RollbackSchema } from '../schemas.ts'
import { refuseRepeated } from './guards.ts'
import type { SnapshotView } from './snapshot-view.ts'
import type { Snapshots } from './snapshots.ts'

/** How long the content that a rollback has replaced is kept. */
const undoKeepMs = 7 * 86_400_000

/** Parameters of `shoal snapshot rollback`. */
export interface Rollback {
  /** The snapshots as `VOLUME@SNAPSHOT`, or with `at_ms` the volumes. */
  snapshots: readonly string[]
  /** Selects the newest snapshot of each volume that was taken until this time. */
  at_ms?: number | undefined
  /** Whether a snapshot is refused unless its group is known to be complete. */
  whole_groups?: boolean | undefined
  /** Whether the present content is first kept as a snapshot. */
  undo: boolean
  dry_run: boolean
}

/** What a rollback has done, or would do. All lists hold names of snapshots. */
export type RollbackResult = Static<typeof RollbackSchema>

/** The service that rolls volumes back. */
export class Rollbacks {
  readonly #cluster: ClusterPort
  readonly #snapshots: Snapshots
  readonly #random: Random

  constructor(cluster: ClusterPort, snapshots: Snapshots, random: Random) {
    this.#cluster = cluster
    this.#snapshots = snapshots
    this.#random = random
  }

  /**
   * Returns volumes to the content of their snapshots, all or none. Later snapshots are kept.
   * @throws ShoalError `busy` if a volume is attached or exported; `refused` without `undo` if one is
   *   protected, and with `whole_groups` if a group may be incomplete; the errors of `Snapshots.create`.
   */
  async run(
    request: Rollback,
    { caller, signal }: { caller: Caller; signal?: AbortSignal },
  ): Promise<RollbackResult> {
    const before = await this.#cluster.state()
    const snapshots = chooseSnapshots(before, request).map(fullName)
    const check = (state: ClusterState) => checkRollback(state, snapshots, request)
    const targets = check(before)
    const others = otherMembers(before, targets)
      .map(fullName)
      .filter(name => name.startsWith(caller.prefix ?? ''))
    const lost_members = brokenGroups(before, targets).reduce((sum, one) => sum + one.lost, 0)
    if (request.dry_run) return { snapshots, undo_snapshots: [], others, lost_members }
    const saved = request.undo
      ? await this.#cluster.provided(check, () => this.#saveContent(targets, caller, signal))
      : []
    try {
      await this.#cluster.change(state =>
        check(state).map(({ volume, snapshot }) => ({
          type: 'rollback_volume' as const,
          volume: volume.id,
          snapshot: snapshot.id,
        })),
      )
    } catch (thrown) {
      // After an outage the rollback may have happened, and then only those snapshots have the data.
      if (saved.length > 0 && thrown instanceof ShoalError && !isOutage(thrown))
        await this.#cluster.change(() => ({
          type: 'delete_snapshots',
          snapshots: saved.map((one): [number, number] => [one.volume_id, one.id]),
        }))
      throw thrown
    }
    return { snapshots, undo_snapshots: saved.map(one => one.name), others, lost_members }
  }

  async #saveContent(
    targets: readonly OwnedSnapshot[],
    caller: Caller,
    signal?: AbortSignal,
  ): Promise<SnapshotView[]> {
    const name = `before-rollback-${timeStamp(await this.#cluster.nowMs())}-${this.#random.hex(2)}`
    const wanted = {
      snapshots: targets.map(({ volume }) => `${volume.name}@${name}`),
      keep_ms: undoKeepMs,
      lock_ms: null,
      freeze: false,
      labels: { [undoLabel]: 'rollback' },
      // A tenant could otherwise fill the pool by writing and rolling back in turn.
      force: caller.prefix === null,
    }
    try {
      return await this.#snapshots.create(wanted, signal)
    } catch (thrown) {
      const { code, message, why, next, data } = toShoalError(thrown)
      const advice = [next, 'to give the present content up instead, add --no-undo'].filter(Boolean)
      throw new ShoalError(code, message, { why, next: advice.join('; '), data })
    }
  }
}

function chooseSnapshots(state: ClusterState, { snapshots, at_ms }: Rollback): OwnedSnapshot[] {
  if (at_ms === undefined) return snapshots.map(name => findSnapshot(state, name))
  return findSnapshotsAt(state, snapshots, at_ms)
}

function checkRollback(state: ClusterState, names: readonly string[], request: Rollback) {
  const targets = names.map(name => findSnapshot(state, name))
  refuseRepeated(targets.map(one => one.volume.name))
  if (request.whole_groups) refuseBrokenGroups(state, targets)
  for (const { volume } of targets) {
    refuseIfAttached(state, volume)
    if (request.undo && volume.fill) {
      throw new ShoalError('busy', `${volume.name} is being restored`, {
        why: 'its present content is incomplete, and so cannot be kept as a snapshot',
        next: `to discard that content and end the restore, add --no-undo; or ${endRestoreAdvice(state, volume.id)}`,
      })
    }
    if (request.undo || !volume.protected) continue
    throw new ShoalError('refused', `${volume.name} is protected, and its data would be lost`, {
      next: `keep its present content as a snapshot: shoal snapshot rollback ${names.join(' ')}`,
    })
  }
  return targets
}

function refuseBrokenGroups(state: ClusterState, targets: readonly OwnedSnapshot[]): void {
  const unknown = targets.find(one => !hasGroupSize(one))
  if (unknown) {
    throw new ShoalError('refused', `${fullName(unknown)} does not record a group`, {
      why: 'it was taken alone, received from another cluster, or taken by release 3.0, so a missing member would go unnoticed',
      next: 'omit --group, and name each snapshot that belongs to it',
    })
  }
  const [broken] = brokenGroups(state, targets)
  if (!broken) return
  const { member, size, lost } = broken
  const loss = `${lost} of its ${size} snapshots ${lost === 1 ? 'is' : 'are'} gone`
  throw new ShoalError('refused', `the group of ${fullName(member)} is incomplete: ${loss}`, {
    why: 'a snapshot has expired, or it or its volume was deleted, so that volume cannot return to the same instant',
    next: 'choose another group: shoal snapshot list; or omit --group, and name each snapshot that is left',
  })
}
