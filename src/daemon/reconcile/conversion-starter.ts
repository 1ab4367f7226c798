// Starts the changes of key or policy that wait for the deletion of snapshots (docs/internals/backups.md).
// It runs on the leader. Each pass takes the next step that the cluster state calls for, so any leader can
// continue.

import { ShoalError } from '../../common/errors.ts'
import type { Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import { type ClusterState, isActive, snapshotsOf, type VolumeRecord } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import {
  pendingConversionOf,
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

/** Starts the changes of policy or key that were waiting for a volume's snapshots to be deleted. */
export class ConversionStarter {
  readonly #cluster: ClusterPort
  readonly #loops: Loops

  constructor(cluster: ClusterPort, loops: Loops) {
    this.#cluster = cluster
    this.#loops = loops
    loops.follow(cluster, {
      task: 'start the changes of key and policy',
      on: 'leader',
      pass: state => this.#pass(state),
      retryMs: 10_000,
      gapMs: passGapMs,
    })
  }

  async #pass(state: ClusterState): Promise<number> {
    const all = pendingConversions.all(state)
    if (all.size === 0) return Infinity
    for (const id of all.keys())
      await this.#loops.attempt(`start the change of volume ${id}`, () => this.#advance(Number(id)))
    return recheckMs
  }

  /** Each transaction decides anew, so none of them commits after the change has been cancelled. */
  async #advance(id: number): Promise<void> {
    const cluster = this.#cluster
    const nowMs = await cluster.nowMs()
    const clearing = (commandsOf: (state: ClusterState, volume: VolumeRecord) => Command[]) =>
      cluster.change(state => {
        const volume = readyVolume(state, id, nowMs)
        return volume && volume.tree.layers.length > 1 ? commandsOf(state, volume) : []
      })
    await clearing(releaseCommands)
    await clearing((_, volume) => deletionCommands(volume)).catch(thrown => {
      // A job has not stopped reading yet, or a released snapshot has expired. Both change the state.
      if (!(thrown instanceof ShoalError && ['busy', 'not_found'].includes(thrown.code)))
        throw thrown
    })
    await cluster.change(state => this.#startWrites(state, id, nowMs))
  }

  async #startWrites(state: ClusterState, id: number, nowMs: number): Promise<Write[]> {
    const change = pendingConversions.get(state, String(id))
    if (!change) return []
    const end = pendingConversions.write(state, String(id), undefined)
    if (!waitingVolume(state, id)) return [end]
    if (readyVolume(state, id, nowMs)?.tree.layers.length !== 1) return []
    const { policy } = change
    if (policy !== null) return [{ type: 'convert_volume', volume: id, policy }, end]
    const { key } = await newKey(this.#cluster, true)
    return [{ type: 'rekey_volume', volume: id, key: key! }, end]
  }
}

/** Returns a volume while it waits for its change. The snapshots of a deleted one must return with it. */
function waitingVolume(state: ClusterState, id: number): VolumeRecord | undefined {
  const volume = volumeWithId(state, id)
  return volume && isActive(volume) && pendingConversionOf(state, volume) ? volume : undefined
}

/** Returns a waiting volume if nothing needs its snapshots at the cluster time `nowMs`. */
function readyVolume(state: ClusterState, id: number, nowMs: number): VolumeRecord | undefined {
  const volume = waitingVolume(state, id)
  return volume && !snapshotObstacle(state, volume, nowMs) ? volume : undefined
}

function deletionCommands(volume: VolumeRecord): Command[] {
  const snapshots = snapshotsOf(volume).map((one): [number, number] => [volume.id, one.id])
  return snapshots.length > 0 ? [{ type: 'delete_snapshots', snapshots }] : []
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
