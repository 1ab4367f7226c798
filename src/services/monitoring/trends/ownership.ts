// Keeps what a volume did in one project from the next project to which it belongs. The functions are pure.
import { crc32 } from 'node:zlib'
import type { ClusterState } from '../../../data/state.ts'
import { type Project, projectLookup } from '../../../state/documents/projects.ts'
import type { Figures, Period } from './period.ts'

/**
 * Returns the figure `project` of the volume `name` in `project`. That of an old project without an ID is a
 * hash. Outside of projects, only its name says whose the volume is.
 */
export function projectFigure(project: Project | undefined, name: string): number {
  if (!project) return 2 ** 51 + crc32(name)
  return project.id ?? 2 ** 52 + crc32(project.name)
}

/** Returns a test for the figures from a time in which a volume may not have belonged to `prefix`. */
export function foreignTo(state: ClusterState, prefix: string | null): (one: Figures) => boolean {
  if (prefix === null) return () => false
  const own = projectLookup(state)(prefix)
  const names = new Map<Figures['id'], string>(
    [...state.volumes, ...state.readers].map(one => [one.id, one.name]),
  )
  return ({ kind, id, project }) => {
    if (kind !== 'volume') return false
    // The figures of release 3.0 name no owner, so they are foreign too.
    const name = names.get(id) ?? ''
    return ![projectFigure(own, name), projectFigure(undefined, name)].includes(project)
  }
}

/** Returns `period` without the foreign figures. A volume that has lost its figures does not look idle. */
export function withoutForeign(period: Period, isForeign: (one: Figures) => boolean): Period {
  if (!period.figures.some(isForeign)) return period
  return { ...period, figures: period.figures.filter(one => !isForeign(one)), is_truncated: true }
}
