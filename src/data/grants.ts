// Lookups of restricted clients and their grants (docs/internals/restricted-clients.md). The data
// processes of the members enforce the grants; nothing on the client is relied upon.
import { ShoalError } from '../common/errors.ts'
import { findVolume } from './lookups.ts'
import { findProject, projects } from './projects.ts'
import type { ClusterState, GrantRecord, GrantScope, PeerRecord } from './state.ts'

/** A grant as the operator sees it. */
export interface GrantView {
  kind: 'project' | 'volume'
  /** The client itself knows a project only by its prefix, and shows `PREFIX*`. */
  name: string
  read_only: boolean
}

/** Projects and volumes, by name. */
export interface GrantNames {
  projects: string[]
  volumes: string[]
}

/** Whether the peer is not a restricted client. */
export function isTrusted(peer: PeerRecord): boolean {
  return !peer.grants
}

/** Whether the peer with this ID is a restricted client. */
export function isRestricted(state: ClusterState, id: number | null): boolean {
  return state.peers.some(peer => peer.id === id && !isTrusted(peer))
}

/** Returns one grant for each name. @throws ShoalError `not_found`. */
export function toGrants(state: ClusterState, names: GrantNames, readOnly: boolean): GrantRecord[] {
  const scopes: GrantScope[] = [
    ...names.projects.map(name => ({
      type: 'prefix' as const,
      prefix: findProject(state, name).prefix,
    })),
    ...names.volumes.map(name => ({ type: 'volume' as const, volume: findVolume(state, name).id })),
  ]
  return scopes.map(scope => ({ scope, read_only: readOnly }))
}

/** Returns null for a grant of a volume that no longer exists. */
export function grantView(
  state: ClusterState,
  { scope, read_only }: GrantRecord,
): GrantView | null {
  if (scope.type === 'volume') {
    const volume = state.volumes.find(one => one.id === scope.volume)
    return volume ? { kind: 'volume', name: volume.name, read_only } : null
  }
  const project = [...projects.all(state).values()].find(one => one.prefix === scope.prefix)
  return { kind: 'project', name: project?.name ?? `${scope.prefix}*`, read_only }
}

/** Returns the peer. @throws ShoalError `refused` if it is a restricted client, which cannot `act`. */
export function requireTrusted(peer: PeerRecord, act: string): PeerRecord {
  if (isTrusted(peer)) return peer
  throw new ShoalError('refused', `${peer.name} is a restricted client, and cannot ${act}`, {
    next: 'choose another peer: shoal peer list',
  })
}

/** Whether `state` is the view of a restricted client, or has no disks either. */
export function isClientView(state: ClusterState): boolean {
  return state.disks.length === 0 && !state.peers.every(isTrusted)
}
