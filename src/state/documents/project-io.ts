// What a project allows the I/O of each of its volumes (docs/internals/access.md). The heads read these
// documents themselves, by the name of their volume (native/crates/state/src/records/io_limits.rs).

import type { ProjectIoLimits } from '../../common/io-limits.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import { projectLookup } from './projects.ts'

/** The I/O limits of a project. While it is `suspended`, its volumes refuse reads and writes. */
export interface ProjectIo extends ProjectIoLimits {
  suspended: boolean
}

/** The values of a project that allows everything. */
export const unlimitedIo: ProjectIo = {
  iops_max: null,
  bandwidth_max: null,
  read_iops_max: null,
  read_bandwidth_max: null,
  write_iops_max: null,
  write_bandwidth_max: null,
  burst_ms: null,
  suspended: false,
}

/** The values that differ from `unlimitedIo`, by the prefix of the project. */
export const projectIo = new Collection<Partial<ProjectIo>>('project-io').ownedBy(
  'project',
  (prefix, state) => projectLookup(state)(prefix)?.name,
)

/** Returns a lookup of what applies to the volume of a name. It is undefined if nothing does. */
export function projectIoLookup(state: ClusterState): (name: string) => ProjectIo | undefined {
  const all = [...projectIo.all(state)]
  return name => {
    const found = all.find(([prefix]) => name.startsWith(prefix))
    return found && { ...unlimitedIo, ...found[1] }
  }
}
