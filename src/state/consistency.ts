// A label records whether the file systems on a snapshot's volume were frozen while it was taken. That is
// certain only after the thaw, so the snapshot begins as `unconfirmed`, which its backup waits for.

import { sleep } from '../common/clock.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { SnapshotRecord, VolumeRecord } from '../data/state.ts'
import { volumeWithId } from './lookups.ts'

/** The label that records the consistency of a snapshot: `frozen` or `unconfirmed`. */
export const consistencyLabel = 'shoal.consistency'

/**
 * How long a reader waits for the confirmation that a snapshot was taken during a freeze. After
 * that, the peer that took it is assumed to have died.
 */
const confirmationMsMax = 60_000
const pollMs = 50

/** Returns whether a snapshot is known to be better than crash-consistent. */
export function wasFrozen({ labels }: SnapshotRecord): boolean {
  return labels[consistencyLabel] === 'frozen'
}

/**
 * Records in a label whether a snapshot was taken while its file systems were frozen, and lets
 * others wait for that answer.
 */
export class Consistency {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /**
   * Waits for `frozen`, which succeeds only if the snapshots were taken during an unbroken freeze, and then
   * labels those that exist.
   */
  async record(
    snapshots: readonly { identity: string }[],
    frozen: Promise<unknown>,
  ): Promise<void> {
    const [{ status }] = await Promise.allSettled([frozen])
    const changes = { [consistencyLabel]: status === 'fulfilled' ? 'frozen' : null }
    const identities = new Set(snapshots.map(one => one.identity))
    const taken = ({ tree }: VolumeRecord) =>
      tree.snapshots.filter(one => one.state === 'sealed' && identities.has(one.identity))
    const volumes = (await this.#cluster.state()).volumes.filter(one => taken(one).length > 0)
    if (volumes.length === 0) return
    await this.#cluster.change(state =>
      volumes
        .flatMap(({ id }) => volumeWithId(state, id) ?? [])
        .flatMap(volume =>
          taken(volume).map(
            ({ id }) => ({ type: 'set_labels', volume: volume.id, snapshot: id, changes }) as const,
          ),
        ),
    )
  }

  /**
   * Returns whether the file systems were frozen for the snapshot `id` of a volume. It waits for a
   * confirmation that may still come.
   */
  async confirmed(volume: number, id: number): Promise<boolean> {
    for (let waitedMs = 0; ; waitedMs += pollMs) {
      const { volumes, time_ms } = await this.#cluster.state()
      const snapshot = volumes
        .find(one => one.id === volume)
        ?.tree.snapshots.find(one => one.id === id)
      if (!snapshot) return false
      const isOverdue = Math.max(waitedMs, time_ms - snapshot.created_ms) >= confirmationMsMax
      if (snapshot.labels[consistencyLabel] !== 'unconfirmed' || isOverdue)
        return wasFrozen(snapshot)
      await sleep(pollMs)
    }
  }
}
