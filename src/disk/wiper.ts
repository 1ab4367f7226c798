// Has this peer's stores overwrite the old blocks of the volumes that have got a new key, and records their
// progress in the cluster state (docs/internals/encryption.md, rule K9).
import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from '../common/errors.ts'
import type { Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { DocumentWrite } from '../data/command.ts'
import { writesPerCommandMax } from '../data/documents.ts'
import type { ClusterState } from '../data/state.ts'
import { dueSourceWipes, sourceWipes } from '../state/documents/source-wipes.ts'
import { type DiskWipe, type Wipe, wipeOf, wipes, wipingVolumes } from '../state/documents/wipes.ts'
import { volumeWithId } from '../state/lookups.ts'

const passMs = 1_000
const idleMs = 60_000
/** Progress is recorded in steps of this many percent, because each is a change of the cluster state. */
const stepPercent = 5

/** A wipe of the layers of `volume` that are older than `root`. */
interface RunningWipe {
  /** Tells it from the earlier and later wipes of that volume. */
  id: string
  volume: number
  root: number
  /** Whether all members have deleted those layers. Until then, a resync could copy them to another disk. */
  isPurged: boolean
  disks: Record<string, DiskWipe>
  advance: (disks: Record<string, DiskWipe>) => DocumentWrite
  finish: () => DocumentWrite
}

/** What one disk has reported about the wipe with the ID `wipe`. */
interface Report {
  wipe: string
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

  start(loops: Loops): void {
    loops.follow(this.#cluster, {
      task: 'overwrite the old blocks of encrypted volumes',
      on: 'member',
      pass: async state => ((await this.#pass(state)) ? passMs : idleMs),
      retryMs: passMs,
      gapMs: passMs,
    })
  }

  /** Returns whether any wipe is running. */
  async #pass(state: ClusterState): Promise<boolean> {
    const running = runningWipes(state)
    const reports: Report[] = []
    for (const { id, peer } of state.disks)
      if (peer === this.#selfId()) reports.push(...(await this.#order(id, running)))
    const writes = (current: ClusterState) => writesFor(current, reports)
    if (running.length > 0 && writes(state).length > 0) await this.#cluster.change(writes)
    return running.length > 0
  }

  async #order(disk: number, running: RunningWipe[]): Promise<Report[]> {
    const wanted = running.filter(one => one.isPurged && one.disks[disk]?.percent !== 100)
    if (wanted.length > 0) this.#ordered.add(disk)
    else if (!this.#ordered.delete(disk)) return []
    const roots = wanted.map(({ volume, root }): [number, number] => [volume, root])
    const all = await this.#cluster.data
      .request('disk.wipe', { disk_id: disk, roots })
      .catch(thrown => {
        // The store is closed. The status reports that, and the task waits for it.
        if (thrown instanceof ShoalError && thrown.code === 'not_found') return []
        throw thrown
      })
    return all.map(({ percent, lacks_space }, at) => {
      const progress = { percent: percent - (percent % stepPercent), lacks_space }
      return { wipe: wanted[at]!.id, disk, progress }
    })
  }
}

function runningWipes(state: ClusterState): RunningWipe[] {
  const afterNewKey = wipingVolumes(state).map((volume): RunningWipe => {
    const old = wipeOf(state, volume)!
    const root = Math.min(...volume.tree.layers.map(layer => layer.id))
    const write = (next: Wipe) => wipes.write(state, `${volume.id}`, next, volume.id)
    return {
      id: `${volume.id} ${old.key}`,
      volume: volume.id,
      root,
      isPurged: volume.tree.dropped.every(layer => layer.id > root),
      disks: old.disks ?? {},
      advance: disks => write({ ...old, disks }),
      finish: () => write({ key: old.key, state: 'done' }),
    }
  })
  const afterPurge = dueSourceWipes(state).map(
    ({ id, name, disks = {} }): RunningWipe => ({
      id: `${id} purged`,
      volume: id,
      root: Number.MAX_SAFE_INTEGER,
      isPurged: !volumeWithId(state, id),
      disks,
      advance: next => sourceWipes.write(state, `${id}`, { name, disks: next }),
      finish: () => sourceWipes.write(state, `${id}`, undefined),
    }),
  )
  return [...afterNewKey, ...afterPurge]
}

/** Returns the writes that record the reports, and that end each wipe which all disks have finished. */
function writesFor(state: ClusterState, reports: Report[]): DocumentWrite[] {
  const byWipe = Map.groupBy(reports, one => one.wipe)
  const writes = runningWipes(state).flatMap(wipe => {
    const disks = { ...wipe.disks }
    for (const { disk, progress } of byWipe.get(wipe.id) ?? []) disks[disk] = progress
    if (state.disks.every(({ id }) => disks[id]?.percent === 100)) return wipe.finish()
    return isDeepStrictEqual(disks, wipe.disks) ? [] : wipe.advance(disks)
  })
  return writes.slice(0, writesPerCommandMax)
}
