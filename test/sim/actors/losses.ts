// Loses blocks, in volumes and in their snapshots, and lets the operator accept that. A loss happens at a
// random step of the round's work, so it also hits copies that are in progress.
import { isActive, isIntact, type VolumeRecord } from '../../../src/data/state.ts'
import type { Dice } from '../../helpers/dice.ts'
import type { Cluster } from '../world/cluster.ts'
import { volumeBlocks } from '../world/storage.ts'
import type { Stage } from './stage.ts'

/** Loses the newest write of a block, and recovers the cluster. */
export function loseByRecovery(
  stage: Stage,
  cluster: Cluster,
  volume: VolumeRecord,
  block: number,
): void {
  lose(stage, cluster, volume, block)
  recoverCluster(cluster)
}

/** Begins a new incarnation of the cluster, which restarts its control processes. */
export function recoverCluster(cluster: Cluster): void {
  const running = cluster.peers.filter(peer => peer.control)
  for (const peer of running) peer.kill()
  cluster.commit({ type: 'raise_incarnation', expected: cluster.state.incarnation }, 'data')
  for (const peer of running) peer.start()
}

/** Loses the newest write of a block. The volume fails until the operator runs `volume clear-lost`. */
export function loseRange(
  stage: Stage,
  cluster: Cluster,
  volume: VolumeRecord,
  block: number,
): void {
  lose(stage, cluster, volume, block)
  cluster.abandonRanges(volume)
}

function lose(stage: Stage, cluster: Cluster, volume: VolumeRecord, block: number): void {
  cluster.storage.lose(volume, block)
  stage.ledger.followLoss(cluster, volume)
  stage.world.trace('fault', () => `${cluster.name}/${volume.name} loses block ${block}`)
}

/** The feature `losses`. */
export class Losses {
  readonly #stage: Stage
  readonly #dice: Dice

  constructor(stage: Stage) {
    this.#stage = stage
    this.#dice = stage.dice.fork()
  }

  beginRound(): void {
    const dice = this.#dice
    void this.#clearAll()
    if (dice.chance(0.5))
      this.#stage.world.afterSteps(1 + dice.below(dice.pick([3, 30, 60])), () => this.#loseBlock())
  }

  /** Clears the ranges that are still lost, after the faults have ended. */
  async cleanUp(): Promise<void> {
    await this.#clearAll()
    await this.#stage.world.settle()
  }

  #loseBlock(): void {
    const [stage, dice] = [this.#stage, this.#dice]
    const cluster = dice.pick(stage.world.clusters)
    const { volumes, sites } = cluster.state
    // The checker of restores cannot tell whether a loss came before or after the last write.
    const isRestored = ({ id }: VolumeRecord) => sites.restores.some(job => job.volume === id)
    const volume = dice.pick(volumes.filter(one => isActive(one) && !isRestored(one)))
    if (!volume || !cluster.leader || cluster.hasLostRanges(volume)) return
    const loseBlock = dice.chance(0.3) ? loseByRecovery : loseRange
    loseBlock(stage, cluster, volume, dice.below(volumeBlocks))
    void this.#clearAll()
  }

  async #clearAll(): Promise<void> {
    for (const cluster of this.#stage.world.clusters) {
      const lost = cluster.state.volumes.filter(one => isIntact(one) && cluster.hasLostRanges(one))
      for (const { name } of lost)
        await this.#stage.call(cluster, 'volume.clear_lost', { params: { name } })
    }
  }
}
