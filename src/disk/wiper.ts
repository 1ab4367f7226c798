// Has this peer's stores overwrite the old blocks of the volumes that have got a new key, and records their
// progress in the cluster state (docs/internals/encryption.md, rule K9).
import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from '../common/errors.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { DocumentWrite } from '../data/command.ts'
import { writesPerCommandMax } from '../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../data/state.ts'
import { type DiskWipe, type Wipe, wipeOf, wipes, wipingVolumes } from '../state/documents/wipes.ts'

const passMs = 1_000
/** Maximum age of the cached cluster state. Events invalidate it earlier on any change. */
const stateAgeMsMax = 60_000
/** Progress is recorded in steps of this many percent, because each is a change of the cluster state. */
const stepPercent = 5

/** What one disk has reported about the wipe that precedes `key`. */
interface Report {
  key: string | null
  disk: number
  progress: DiskWipe
}

/** Drives the wipes on the disks of this peer. */
export class DiskWiper {
  readonly #cluster: ClusterPort
  readonly #selfId: () => number | null
  /** The disks whose stores have orders, which must be withdrawn when they are no longer wanted. */
  readonly #ordered = new Set<number>()

  constructor(cluster: ClusterPort, selfId: () => number | null) {
    this.#cluster = cluster
    this.#selfId = selfId
  }

  /** Starts and returns the loop. Wake it after a change of the cluster state. */
  start(loops: Loops, isMember: () => boolean): Loop {
    const pass = async () => (isMember() && (await this.#pass()) ? passMs : stateAgeMsMax)
    const task = 'overwrite the old blocks of encrypted volumes'
    return loops.create({ task, pass, retryMs: passMs, gapMs: passMs })
  }

  /** Returns whether any wipe is running. */
  async #pass(): Promise<boolean> {
    const state = await this.#cluster.state(stateAgeMsMax)
    const wiping = wipingVolumes(state)
    const reports: [volume: number, Report][] = []
    for (const { id, peer } of state.disks)
      if (peer === this.#selfId()) reports.push(...(await this.#order(state, id, wiping)))
    const writes = (current: ClusterState) => writesFor(current, reports)
    if (wiping.length > 0 && writes(state).length > 0) await this.#cluster.change(writes)
    return wiping.length > 0
  }

  async #order(state: ClusterState, disk: number, wiping: VolumeRecord[]) {
    const wanted = wiping.filter(
      volume => isPurged(volume) && wipeOf(state, volume)!.disks?.[disk]?.percent !== 100,
    )
    if (wanted.length > 0) this.#ordered.add(disk)
    else if (!this.#ordered.delete(disk)) return []
    const roots = wanted.map((volume): [number, number] => [volume.id, rootOf(volume)])
    const all = await this.#cluster.data
      .request('disk.wipe', { disk_id: disk, roots })
      .catch(thrown => {
        // The store is closed. The status reports that, and the task waits for it.
        if (thrown instanceof ShoalError && thrown.code === 'not_found') return []
        throw thrown
      })
    return all.map(({ percent, lacks_space }, at): [number, Report] => {
      const volume = wanted[at]!
      const progress = { percent: percent - (percent % stepPercent), lacks_space }
      return [volume.id, { key: wipeOf(state, volume)!.key, disk, progress }]
    })
  }
}

function rootOf({ tree }: VolumeRecord): number {
  return Math.min(...tree.layers.map(layer => layer.id))
}

/** Whether all members have deleted the old layers. Until then, a resync could copy them to another disk. */
function isPurged(volume: VolumeRecord): boolean {
  return volume.tree.dropped.every(layer => layer.id > rootOf(volume))
}

/** Returns the writes that record the reports, and that end each wipe which all disks have finished. */
function writesFor(state: ClusterState, reports: [volume: number, Report][]): DocumentWrite[] {
  const byVolume = Map.groupBy(reports, ([volume]) => volume)
  const writes = wipingVolumes(state).flatMap(volume => {
    const old = wipeOf(state, volume)!
    const disks = { ...old.disks }
    for (const [, { key, disk, progress }] of byVolume.get(volume.id) ?? [])
      if (key === old.key) disks[disk] = progress
    const isDone = state.disks.every(({ id }) => disks[id]?.percent === 100)
    if (!isDone && isDeepStrictEqual(disks, old.disks ?? {})) return []
    const next: Wipe = isDone ? { key: old.key, state: 'done' } : { ...old, disks }
    return wipes.write(state, `${volume.id}`, next, volume.id)
  })
  return writes.slice(0, writesPerCommandMax)
}
