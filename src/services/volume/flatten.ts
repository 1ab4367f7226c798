// Implements `shoal volume flatten`. It estimates the data that a clone inherits, and starts the copy
// if that fits. The clone's head then does the work, and stops before it takes the last space.

import { ShoalError } from '../../common/errors.ts'
import { cloneSourceLabel } from '../../common/labels.ts'
import { formatSize } from '../../common/units.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Observations } from '../../data/presence.ts'
import { type ClusterState, policyById, type VolumeRecord } from '../../data/state.ts'
import type { Commit, Write } from '../../data/transaction.ts'
import { expectSourceWipes } from '../../state/documents/source-wipes.ts'
import { keyIdOf } from '../../state/documents/wipes.ts'
import {
  findVolume,
  type OwnedSnapshot,
  parentOf,
  type VolumeInState,
} from '../../state/lookups.ts'
import { type DiskSpaces, movementFullRatio } from '../cluster/capacity/disk-space.ts'
import { roomUnder } from './conversions.ts'
import { trackRewrite } from './rewrite-tasks.ts'
import { sparseFactor } from './row-estimate.ts'
import { measureLayers } from './snapshots/space.ts'

/** The space of a flatten, in bytes without redundancy. */
export interface FlattenSpace {
  /** An upper bound. Blocks that several layers hold, or that the clone has replaced, lower the need. */
  needed: number
  /** What fits below the threshold at which the flatten stops. */
  available: number
}

/** The sources of the figures that the cluster state does not contain. */
export interface FlattenSources {
  spaces: () => Promise<DiskSpaces>
  seen: () => Promise<Observations>
  selfId: () => number | null
}

/** The service that makes clones independent. */
export class Flattens {
  readonly #cluster: ClusterPort
  readonly #sources: FlattenSources

  constructor(cluster: ClusterPort, sources: FlattenSources) {
    this.#cluster = cluster
    this.#sources = sources
  }

  /**
   * Starts copying the parent's data into a clone. Idempotent. Returns the clone, the ID of the task, and
   * the estimate, which is null if the clone is flat already or some disks have not reported. A dry run
   * only checks.
   * @throws ShoalError `conflict` if the volume is no clone; `no_space` if the data may not fit,
   *   unless `force` is set.
   */
  async start(
    name: string,
    { force, isDryRun, prefix }: { force: boolean; isDryRun: boolean; prefix: string | null },
  ): Promise<VolumeInState & { space: FlattenSpace | null; task?: string }> {
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    if (!volume.parent) {
      const wasClone = cloneSourceLabel in volume.labels
      if (wasClone && !isDryRun) return { state, volume, space: null }
      throw new ShoalError('conflict', `${name} is not a clone, or has been flattened already`, {
        next: 'list the clones of each snapshot: shoal snapshot list --all',
      })
    }
    const space = await this.#estimate(state, volume)
    const isNew = !volume.parent.is_flattening
    if (isNew && !force && space && space.needed > space.available) throw doesNotFit(name, space)
    if (isDryRun) return { state, volume, space }
    return this.#cluster.change(now => {
      const clone = findVolume(now, name)
      const { id, parent } = clone
      const starter = { peer: this.#sources.selfId()!, prefix, isNew: !parent?.is_flattening }
      const { task, writes } = trackRewrite(now, { volume: id, goal: 'flat' }, starter)
      return {
        writes: [{ type: 'flatten_volume', volume: id }, ...writes, ...wipesOfSources(now, clone)],
        reply: ({ state }: Commit) => ({ state, volume: findVolume(state, name), space, task }),
      }
    })
  }

  async #estimate(state: ClusterState, clone: VolumeRecord): Promise<FlattenSpace | null> {
    const ancestors = ancestorsOf(state, clone)
    const volumes = [clone, ...ancestors.map(one => one.volume)]
    const [spaces, seen, [own, ...inherited]] = await Promise.all([
      this.#sources.spaces(),
      this.#sources.seen(),
      Promise.all(volumes.map(volume => measureLayers(this.#cluster, state, volume))),
    ])
    const policy = policyById(state, clone.policy)
    const available = roomUnder(state, policy, spaces, seen)
    if (available === null || !own || inherited.includes(null)) return null
    const stored = ancestors.reduce((sum, one, i) => sum + inherited[i]!(chainOf(one)), 0)
    // Only the holes of the clone's root are filled.
    const holes = clone.size_bytes - own([clone.tree.layers[0]!.id])
    const factors = await Promise.all(
      ancestors.map(one => sparseFactor(this.#cluster, state, one.volume, policy)),
    )
    const rows = Math.round(stored * Math.max(...factors.map(factor => factor ?? 1)))
    const needed = Math.max(0, Math.min(rows, holes, ancestors[0]!.snapshot.size_bytes))
    return { needed, available }
  }
}

/** A flatten ends the link to the sources, so it records their wipes if an earlier release made the clone. */
function wipesOfSources(state: ClusterState, clone: VolumeRecord): Write[] {
  const [parent, key] = [parentOf(state, clone), keyIdOf(clone.encryption)]
  return parent && key !== null ? expectSourceWipes(state, parent.volume, key) : []
}

function ancestorsOf(state: ClusterState, volume: VolumeRecord): OwnedSnapshot[] {
  const parent = parentOf(state, volume)
  return parent ? [parent, ...ancestorsOf(state, parent.volume)] : []
}

/** Returns the layer of a snapshot and all layers below it. */
function chainOf({ volume, snapshot }: OwnedSnapshot): number[] {
  const bases = new Map(volume.tree.layers.map(({ id, base }) => [id, base]))
  const chain: number[] = []
  for (let id: number | null = snapshot.layer; id !== null; id = bases.get(id) ?? null)
    chain.push(id)
  return chain
}

function doesNotFit(name: string, space: FlattenSpace): ShoalError {
  return new ShoalError('no_space', `the data that ${name} inherits may not fit`, {
    why:
      `the flatten needs up to ${formatSize(space.needed)}, and ${formatSize(space.available)} fit ` +
      `before a disk is ${100 * movementFullRatio} % full, where it would stop`,
    next: `add disks or free space: shoal df; or, if the clone has replaced much of that data: shoal volume flatten ${name} --force`,
    data: { ...space },
  })
}
