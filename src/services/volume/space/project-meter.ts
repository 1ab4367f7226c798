// Adds up the leader's measurements of volumes by project, and records the sums in the cluster state, where
// every peer checks them against the limits.
import type { Loops } from '../../../common/loop.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, isRecycled } from '../../../data/state.ts'
import { type Project, projects } from '../../../state/documents/projects.ts'

import {
  type ProjectSpace,
  projectSpaces,
  reservedBytes,
  volumesOfProject,
} from '../../cluster/projects/records.ts'
import type { SpaceWatch } from './watch.ts'

const passMs = 5_000
/**
 * The smallest relative change of a project's space that is recorded, so that not every write to a
 * volume changes the cluster state.
 */
const resolution = 0.01
/**
 * The most deleted volumes that the measurement lists, which bounds the size of its document. The
 * purge of a smaller volume counts after the next pass.
 */
const binEntriesMax = 256

/**
 * Measures the space that each project uses, and records it in the cluster state. It runs on the
 * leader.
 */
export class ProjectMeter {
  readonly #cluster: ClusterPort
  readonly #watch: Pick<SpaceWatch, 'spaceOf'>

  constructor(cluster: ClusterPort, watch: Pick<SpaceWatch, 'spaceOf'>) {
    this.#cluster = cluster
    this.#watch = watch
  }

  start(loops: Loops): void {
    loops.poll(this.#cluster, {
      task: 'add up the space of the projects',
      on: 'leader',
      everyMs: passMs,
      pass: state => this.pass(state),
    })
  }

  /** Records what has changed. */
  async pass(state: ClusterState): Promise<void> {
    const decide = (current: ClusterState) => this.#spaceWrites(current)
    if (decide(state).length > 0) await this.#cluster.change(decide)
  }

  #spaceWrites(state: ClusterState) {
    return [...projects.all(state).values()].flatMap(project => {
      const old = projectSpaces.get(state, project.name)
      const { space, isComplete } = this.#addUp(state, project)
      // A new leader has not measured all volumes yet, which must not lift a limit.
      if (!isComplete && space.used <= (old?.used ?? 0)) return []
      const isNews = !old || differs(project, old, space)
      return isNews ? [projectSpaces.write(state, project.name, space)] : []
    })
  }

  /**
   * Adds up the space that a project's volumes use. The space of deleted snapshots does not count,
   * although their merges may still be running.
   */
  #addUp(state: ClusterState, project: Project) {
    const space = { used: 0, snapshots: 0, recycled: 0, in_reservations: 0 }
    const bin: [number, number][] = []
    let isComplete = true
    for (const volume of volumesOfProject(state, project)) {
      const measured = this.#watch.spaceOf(volume.id)
      if (!measured) {
        isComplete = false
        continue
      }
      const used = measured.live + measured.snapshots
      space.used += used
      if (isRecycled(volume)) space.recycled += used
      else space.snapshots += measured.snapshots
      if (isRecycled(volume) && used > 0) bin.push([volume.id, used])
      space.in_reservations += Math.min(measured.top, reservedBytes(volume, state.time_ms))
    }
    const largest = bin.sort((a, b) => b[1] - a[1]).slice(0, binEntriesMax)
    return { space: { ...space, bin: Object.fromEntries(largest) }, isComplete }
  }
}

function differs({ used_max }: Project, old: ProjectSpace, now: ProjectSpace): boolean {
  const isOver = ({ used }: ProjectSpace) => used > (used_max ?? Infinity)
  const parts = ['used', 'snapshots', 'recycled', 'in_reservations'] as const
  const isFar = (before = 0, after = 0) => Math.abs(after - before) > resolution * before
  const hasMoved = parts.some(part => isFar(old[part], now[part]))
  const binOf = ({ bin = {} }: ProjectSpace) => Object.keys(bin).join()
  return hasMoved || binOf(old) !== binOf(now) || isOver(old) !== isOver(now)
}
