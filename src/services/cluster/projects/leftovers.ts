// Keeps what a deleted project has left from passing to a later one (docs/internals/access.md). A project
// takes whatever has its prefix or its name, so the deletion records what still has those.
import { ShoalError } from '../../../common/errors.ts'
import type { DocumentWrite } from '../../../data/command.ts'
import { Collection } from '../../../data/documents.ts'
import {
  type ClusterState,
  hasData,
  isActive,
  isIntact,
  type VolumeRecord,
} from '../../../data/state.ts'
import type { Project } from '../../../state/documents/projects.ts'
import { dependentClones } from './contents.ts'

/** Returns the groups of the identity provider that may sign in to the project of a name. */
export type GroupsOf = (project: string) => string[]

type Identity = Pick<Project, 'name' | 'prefix'>

/** What a deleted project has left. */
interface Leftovers extends Identity {
  /** The highest ID among its volumes. A volume with a higher one came after the project. */
  last_volume: number
  hosts: string[]
  groups: string[]
}

/** The deleted projects that have left something, by `NAME/PREFIX`. */
const leftovers = new Collection<Leftovers>('former-project')

/** Returns the writes that record what a project leaves at its deletion. */
export function recordLeftovers(
  state: ClusterState,
  { name, prefix }: Identity,
  groupsOf: GroupsOf,
): DocumentWrite[] {
  const isOwn = (one: { name: string }) => one.name.startsWith(prefix)
  const left = {
    name,
    prefix,
    last_volume: state.volumes.filter(isOwn).reduce((max, one) => Math.max(max, one.id), 0),
    hosts: state.iscsi.hosts.filter(isOwn).map(one => one.name),
    groups: groupsOf(name),
  }
  const isEmpty = inheritedBy(state, left, left, groupsOf).length === 0
  return isEmpty ? [] : [leftovers.write(state, `${name}/${prefix}`, left)]
}

/**
 * Checks that a new project gets nothing of a deleted project, unless it `adopts` that. Returns
 * the writes that drop the records which have no further use.
 * @throws ShoalError `conflict`.
 */
export function admitSuccessor(
  state: ClusterState,
  successor: Identity,
  { adopts, groupsOf }: { adopts: boolean; groupsOf: GroupsOf },
): DocumentWrite[] {
  return [...leftovers.all(state)].flatMap(([key, former]) => {
    const inherited = inheritedBy(state, successor, former, groupsOf)
    if (inherited.length > 0 && !adopts) throw inheritanceError(state, successor, former, inherited)
    const isSettled = inheritedBy(state, former, former, groupsOf).length === inherited.length
    return isSettled ? [leftovers.write(state, key, undefined)] : []
  })
}

/** Checks the same for a token with a prefix that belongs to no project. @throws ShoalError `conflict`. */
export function refuseLeftovers(state: ClusterState, prefix: string): void {
  admitSuccessor(state, { name: '', prefix }, { adopts: false, groupsOf: () => [] })
}

function inheritedBy(
  state: ClusterState,
  successor: Identity,
  former: Leftovers,
  groupsOf: GroupsOf,
): string[] {
  const isShared = (name: string) =>
    name.startsWith(successor.prefix) && name.startsWith(former.prefix)
  const volumes = inheritedVolumes(state, successor, former)
  const hosts = former.hosts.filter(
    name => isShared(name) && state.iscsi.hosts.some(one => one.name === name),
  )
  const groups = successor.name === former.name ? groupsOf(former.name) : []
  return [
    ...volumes.map(one => `volume ${one.name}`),
    ...hosts.map(name => `host ${name}`),
    ...groups.filter(name => former.groups.includes(name)).map(name => `sign-in group ${name}`),
  ]
}

function inheritedVolumes(
  state: ClusterState,
  { prefix }: Identity,
  former: Leftovers,
): VolumeRecord[] {
  const isShared = (name: string) => name.startsWith(prefix) && name.startsWith(former.prefix)
  if (!isShared(prefix) && !isShared(former.prefix)) return []
  return state.volumes.filter(
    one => isShared(one.name) && one.id <= former.last_volume && hasData(one),
  )
}

function inheritanceError(
  state: ClusterState,
  successor: Identity,
  former: Leftovers,
  inherited: string[],
) {
  const { prefix } = successor
  // A purged volume cannot be removed again. It ends when no clone reads it any more.
  const purged = inheritedVolumes(state, successor, former).filter(one => !isIntact(one))
  const [clone] = dependentClones(state, purged)
  const remedy = clone
    ? `release the data that a clone still reads (shoal volume ${isActive(clone) ? 'flatten' : 'purge'} ${clone.name})`
    : 'remove those'
  const more = inherited.length > 3 ? `, and ${inherited.length - 3} more` : ''
  return new ShoalError('conflict', `the deleted project ${former.name} has left objects behind`, {
    why: `a new user of the prefix ${prefix} would get ${inherited.slice(0, 3).join(', ')}${more}`,
    next: `${remedy}, or choose another name and prefix; to hand them over: shoal project create NAME --prefix ${prefix} --adopt`,
  })
}
