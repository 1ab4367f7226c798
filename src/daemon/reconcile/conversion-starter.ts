// Starts the changes of key or policy that wait for the deletion of snapshots (docs/internals/backups.md).
// It runs on the leader. Each pass takes the next step that the cluster state calls for, so any leader can
// continue.
import { ShoalError } from '../../common/errors.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import { type ClusterState, isActive, snapshotsOf, type VolumeRecord } from '../../data/state.ts'
import {
  type PendingConversion,
  pendingConversions,
  snapshotObstacle,
} from '../../state/documents/pending-conversions.ts'
import { newKey } from '../../state/keys.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { snapshotWith } from '../../state/sites.ts'

const passGapMs = 1_000
/**
 * The interval at which waiting changes are checked again, because a lock ends without a change of
 * the state.
 */
const recheckMs = 60_000
/** Maximum age of the cached cluster state. Events invalidate it earlier on any change. */
const stateAgeMsMax = 10_000

/** Starts the changes of policy or key that were waiting for a volume's snapshots to be deleted. */
export class ConversionStarter {
  readonly #cluster: ClusterPort
  readonly #loops: Loops
  readonly #loop: Loop

  constructor(cluster: ClusterPort, loops: Loops) {
    this.#cluster = cluster
    this.#loops = loops
    const task = 'start the changes of key and policy'
    this.#loop = loops.create({ task, pass: () => this.#pass(), retryMs: 10_000, gapMs: passGapMs })
  }

  /** Schedules a check of the waiting changes. Call it after a change of the cluster state. */
  wake(): void {
    this.#loop.wake()
  }

  stop(): void {
    this.#loop.stop()
  }

  async #pass(): Promise<number> {
    const state = await this.#cluster.state(stateAgeMsMax)
    const all = pendingConversions.all(state)
    if (!state.is_leader || all.size === 0) return Infinity
    for (const [id, change] of all)
      await this.#loops.attempt(`start the change of volume ${id}`, () =>
        this.#advance(Number(id), change),
      )
    return recheckMs
  }

  async #advance(id: number, { policy }: PendingConversion): Promise<void> {
    const cluster = this.#cluster
    const state = await cluster.state()
    const volume = volumeWithId(state, id)
    if (!pendingConversions.get(state, String(id))) return
    // The snapshots of a deleted volume must return with it.
    if (volume && isActive(volume) && !volume.conversion) {
      if (snapshotObstacle(state, volume, await cluster.nowMs())) return
      if (volume.tree.layers.length > 1) return this.#deleteSnapshots(state, volume)
      await cluster.change(
        policy === null
          ? { type: 'rekey_volume', volume: id, key: (await newKey(cluster, true)).key! }
          : { type: 'convert_volume', volume: id, policy },
      )
    }
    await cluster.change(pendingConversions.edit(String(id), () => undefined))
  }

  async #deleteSnapshots(state: ClusterState, volume: VolumeRecord): Promise<void> {
    for (const command of releaseCommands(state, volume)) await this.#cluster.change(command)
    const snapshots = snapshotsOf(volume).map((one): [number, number] => [volume.id, one.id])
    if (snapshots.length === 0) return
    await this.#cluster.change({ type: 'delete_snapshots', snapshots }).catch(thrown => {
      // A job has not stopped reading yet, or a released snapshot has expired. Both change the state.
      if (!(thrown instanceof ShoalError && ['busy', 'not_found'].includes(thrown.code)))
        throw thrown
    })
  }
}

/** Returns the commands that make the mirror and the backup jobs of a volume give their snapshots up. */
function releaseCommands({ sites }: ClusterState, volume: VolumeRecord): Command[] {
  const mirrors = sites.mirrors.filter(
    ({ volumes, state }) => volumes.includes(volume.id) && (state.base ?? state.current),
  )
  const jobs = sites.backups.filter(
    job =>
      job.volume === volume.id &&
      [job.base, job.current].some(run => snapshotWith(volume, run?.identity)),
  )
  return [
    ...mirrors.map(
      ({ key }): Command => ({
        type: 'change_mirror',
        key,
        change: { step: 'abandon', drops_base: true },
      }),
    ),
    ...jobs.map(
      ({ target }): Command => ({
        type: 'change_backup',
        volume: volume.id,
        target,
        change: { step: 'release' },
      }),
    ),
  ]
}
