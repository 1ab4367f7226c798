// Lists everything that belongs to a project, as a pure function of the cluster state. `shoal project show`
// prints it, and the removal of a project works through it.

import type { Static } from 'typebox'
import {
  type ClusterState,
  isActive,
  isAttached,
  isIntact,
  isRecycled,
  type PeerRecord,
  type VolumeRecord,
} from '../../../data/state.ts'
import type { Project } from '../../../state/documents/projects.ts'
import {
  allServices,
  type Service,
  serviceName,
  volumesOf,
} from '../../../state/exports/services.ts'
import { namedSchedules } from '../../../state/schedules/records.ts'
import { resetSchedules } from '../../../state/schedules/resets.ts'
import { volumesOfProject } from './records.ts'
import type { ContentsSchema } from './schemas.ts'

/** The names of the objects that belong to a project, by their kind. */
export type ProjectContents = Static<typeof ContentsSchema>

/** Returns whether a restricted client, or a token for one, is granted the whole project. */
export function hasGrant({ grants }: Pick<PeerRecord, 'grants'>, { prefix }: Project): boolean {
  return (grants ?? []).some(({ scope }) => scope.type === 'prefix' && scope.prefix === prefix)
}

/** Returns the shares, NVMe exports and services that use a volume of a project. */
export function servicesOf(state: ClusterState, project: Project): Service[] {
  const ids = new Set(volumesOfProject(state, project).map(one => one.id))
  return allServices(state).filter(one => volumesOf(one).some(id => ids.has(id)))
}

/** Returns the other volumes that keep the data of `sources` on the disks, even after a purge of those. */
export function dependentClones(
  state: ClusterState,
  sources: readonly VolumeRecord[],
): VolumeRecord[] {
  const ids = new Set(sources.map(one => one.id))
  const byId = new Map(state.volumes.map(one => [one.id, one]))
  const depends = ({ parent }: VolumeRecord): boolean => {
    const source = parent && byId.get(parent.volume)
    // A purged clone cannot be flattened, so its own clones take its place.
    return source ? ids.has(source.id) || (!isIntact(source) && depends(source)) : false
  }
  return state.volumes.filter(one => isIntact(one) && !ids.has(one.id) && depends(one))
}

/** Returns what belongs to a project. `groups` may sign in to it. */
export function contentsOf(
  state: ClusterState,
  project: Project,
  groups: string[],
): ProjectContents {
  const names = (all: readonly { name: string }[]) => all.map(one => one.name).sort()
  const isOwn = (name: string | undefined) => name?.startsWith(project.prefix) === true
  const volumes = volumesOfProject(state, project)
  const ids = new Set(volumes.map(one => one.id))
  const readers = state.readers.filter(one => isOwn(one.name))
  const targets = state.iscsi.targets.filter(one => ids.has(one.volume))
  const isUsed = (one: (typeof volumes)[number]) =>
    isAttached(one) || targets.some(target => target.volume === one.id)
  return {
    volumes: names(volumes.filter(isActive)),
    deleted_volumes: names(volumes.filter(isRecycled)),
    in_use: [...new Set(names([...volumes, ...readers].filter(isUsed)))],
    services: servicesOf(state, project)
      .map(one => serviceName(state, one))
      .sort(),
    mirrors: names(state.sites.mirrors.filter(one => one.volumes.some(id => ids.has(id)))),
    schedules: names(
      [...namedSchedules(state), ...resetSchedules.all(state).values()].filter(
        one => one.project === project.name,
      ),
    ),
    tokens: names(state.api_tokens.filter(one => isOwn(one.scope?.prefix))),
    hosts: names(state.iscsi.hosts.filter(one => isOwn(one.name))),
    clients: names(state.peers.filter(one => hasGrant(one, project))),
    sign_in_groups: groups,
  }
}
