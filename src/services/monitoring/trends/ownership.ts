// Keeps what a volume did in one project from the next project to which it belongs. The functions are pure.
import { crc32 } from 'node:zlib'
import type { ClusterState } from '../../../data/state.ts'
import { type Project, projectLookup } from '../../../state/documents/projects.ts'
import type { Figures, Period } from './period.ts'

/** Returns the figure `project` of a volume in `project`. That of an old project without an ID is a hash. */
export function projectFigure(project: Project | undefined): number {
  if (!project) return 0
  return project.id ?? 2 ** 52 + crc32(project.name)
}

/** Returns a test for the figures that a project other than that of `prefix` has caused. */
export function foreignTo(state: ClusterState, prefix: string | null): (one: Figures) => boolean {
  if (prefix === null) return () => false
  const own = projectFigure(projectLookup(state)(prefix))
  return ({ project }) => project !== 0 && project !== own
}

/** Returns `period` without the foreign figures. A volume that has lost its figures does not look idle. */
export function withoutForeign(period: Period, isForeign: (one: Figures) => boolean): Period {
  if (!period.figures.some(isForeign)) return period
  return { ...period, figures: period.figures.filter(one => !isForeign(one)), is_truncated: true }
}
