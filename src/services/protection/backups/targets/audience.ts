// Decides how much of the cluster's configuration a backup target gets (docs/internals/backups.md). A
// project's users may own the bucket and its key, so their target learns nothing of the other projects.
import type { Excerpt } from '../../../../common/excerpt.ts'
import { type ClusterState, isActive } from '../../../../data/state.ts'
import { usersOf } from '../../../../state/documents/project-targets.ts'
import { projects } from '../../../../state/documents/projects.ts'
import { namedSchedules, selectedVolumes } from '../../../../state/schedules/records.ts'

/**
 * Returns what the configuration in a project's target may have: the projects that may use the target, and
 * the volumes with the IDs `backedUp`, whose data it holds anyway, together with their projects.
 */
export function excerptFor(
  state: ClusterState,
  target: string,
  backedUp: ReadonlySet<number>,
): Excerpt {
  const users = usersOf(state, target)
  const prefixes = users.map(one => one.prefix)
  const volumes = state.volumes
    .filter(isActive)
    .filter(({ id, name }) => backedUp.has(id) || prefixes.some(one => name.startsWith(one)))
    .map(one => one.name)
  const owners = [...projects.all(state).values()]
    .filter(
      ({ prefix }) => prefixes.includes(prefix) || volumes.some(one => one.startsWith(prefix)),
    )
    .map(one => one.name)
  const schedules = namedSchedules(state).filter(
    schedule =>
      users.some(one => one.name === schedule.project) ||
      selectedVolumes(state, schedule).some(one => volumes.includes(one.name)),
  )
  // A second target is named only if every user of this one may use it too.
  const common = (users[0]?.targets ?? []).filter(name =>
    users.every(one => one.targets!.includes(name)),
  )
  return {
    projects: owners,
    prefixes,
    volumes,
    schedules: schedules.map(one => one.name),
    targets: [target, ...common],
  }
}
