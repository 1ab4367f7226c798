// The content of one cluster's volumes. A volume has a few blocks, and a block holds a number that is
// unique to the write. The layers are those of the cluster state, so snapshots, rollbacks and clones have
// the content that the real state machine gives them.
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'
import type { Commit } from './cluster.ts'

/** The size of a block, in bytes. */
export const blockBytes = 2 ** 20
/** The size of every volume, in blocks. */
export const volumeBlocks = 4

/** Blocks by index. The value 0 stands for zeros. */
export type Blocks = Map<number, number>

/** Returns a text that is equal for equal contents, such as `7 0 3 0`. */
export function contentOf(blocks: Blocks): string {
  return Array.from({ length: volumeBlocks }, (_, index) => blocks.get(index) ?? 0).join(' ')
}

/** Owns the blocks of each layer. */
export class Storage {
  readonly #layers = new Map<number, Blocks>()

  /** Removes a block from the newest layer that has it, as a recovery from an old replica does. */
  lose({ tree }: VolumeRecord, index: number): void {
    const layer = tree.layers.findLast(({ id }) => this.#layers.get(id)?.has(index))
    if (layer) this.#layers.get(layer.id)!.delete(index)
  }

  write({ tree }: VolumeRecord, index: number, value: number): void {
    this.#layers.set(tree.top, (this.#layers.get(tree.top) ?? new Map()).set(index, value))
  }

  /** Returns the blocks that were written up to `layer`, and after the layer `since` if there is one. */
  read(state: ClusterState, volume: VolumeRecord, layer: number, since?: number): Blocks {
    if (layer === since) return new Map()
    const base = volume.tree.layers.find(one => one.id === layer)!.base
    const below =
      base === null ? this.#inherited(state, volume) : this.read(state, volume, base, since)
    for (const [index, value] of this.#layers.get(layer) ?? []) below.set(index, value)
    return below
  }

  /** Returns the content of a volume, or of one of its layers. */
  content(state: ClusterState, volume: VolumeRecord, layer = volume.tree.top): string {
    return contentOf(this.read(state, volume, layer))
  }

  /** Carries out the merge that a commit has recorded, if it has. */
  follow({ commands }: Commit): void {
    for (const one of commands)
      if (one.type === 'report_layers' && one.report.kind === 'merged')
        this.#merge(one.report.upper, one.report.lower)
  }

  #merge(upper: number, lower: number): void {
    const blocks = [...(this.#layers.get(lower) ?? []), ...(this.#layers.get(upper) ?? [])]
    this.#layers.set(lower, new Map(blocks))
    this.#layers.delete(upper)
  }

  #inherited(state: ClusterState, { parent }: VolumeRecord): Blocks {
    if (!parent) return new Map()
    const volume = state.volumes.find(one => one.id === parent.volume)!
    const snapshot = volume.tree.snapshots.find(one => one.id === parent.snapshot)!
    return this.read(state, volume, snapshot.layer)
  }
}
