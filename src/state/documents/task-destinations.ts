// Binds a task to the projects into which it will write (docs/internals/tasks.md). A volume that does
// not exist yet has only a name, and a later project with the same prefix would get it.

import { ShoalError } from '../../common/errors.ts'
import type { ClusterState } from '../../data/state.ts'
import { type Project, projectKey, projectLookup } from './projects.ts'

/** The most names outside all projects that a record keeps. A request can concern thousands. */
const unownedMax = 16

/** A name that a task will write to, or the prefix of its project. */
export interface Destination {
  name: string
  /** The `projectKey` of the project that had the name when the request arrived, or null if none had. */
  project: string | null
}

/**
 * Returns the destinations of a task that will create or change objects with these names. Call it with the
 * state at the arrival of the request, before any slow work.
 */
export function destinationsOf(state: ClusterState, names: readonly string[]): Destination[] {
  const projectOf = projectLookup(state)
  const owners = new Set(names.flatMap(name => projectOf(name) ?? []))
  const unowned = names.filter(name => !projectOf(name)).slice(0, unownedMax)
  return [
    ...[...owners].map(one => ({ name: one.prefix, project: projectKey(one) })),
    ...unowned.map(name => ({ name, project: null })),
  ]
}

/** @throws ShoalError `conflict` if the project of a destination has been deleted since it was found. */
export function refuseLostProjects(
  state: ClusterState,
  destinations: readonly Destination[],
): void {
  const bound = destinations.filter(one => one.project !== null)
  if (bound.length === 0) return
  const projectOf = projectLookup(state)
  for (const { name, project } of bound) {
    const present = projectOf(name)
    if (present && projectKey(present) === project) continue
    throw new ShoalError('conflict', `the project of ${name}* was deleted during this request`, {
      why: 'nothing was started',
    })
  }
}

/** Returns whether a task with these destinations writes into `project`, and whether also elsewhere. */
export function reachOf(names: readonly string[], { prefix }: Project): 'none' | 'only' | 'also' {
  const inside = names.filter(name => name.startsWith(prefix))
  if (inside.length === 0) return 'none'
  return inside.length === names.length ? 'only' : 'also'
}
