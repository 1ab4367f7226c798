// The part of the cluster state that a frequent command uses. An unoptimized addon spends most of a seed on
// JSON, so `StateMachine` passes it only that part. The handlers in the crate `state` declare their tables.
import type { Command } from '../../../src/data/command.ts'
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'

/** The records that a command reads or writes, by their IDs or keys. */
interface Scope {
  volumes?: number[]
  documents?: string[]
  peers?: number[] | 'all'
  /** The records of the jobs come with any volume that is changed. */
  sites?: 'jobs' | 'all'
}

/** A partial state. `merge` returns the whole state, given what has become of the part. */
export interface Excerpt {
  part: ClusterState
  merge: (changed: ClusterState) => ClusterState
}

/** Returns undefined for a command that gets the whole state. */
export function excerptFor(state: ClusterState, command: Command): Excerpt | undefined {
  const scope = scopeOf(state, command)
  const hasClones = state.volumes.some(one => one.parent || one.keeps_snapshots)
  if (!scope || hasClones) return undefined
  const { volumes: ids = [], documents: keys = [], peers = [] } = scope
  const roots = ids.map(id => state.readers.find(one => one.id === id)?.parent?.volume ?? id)
  const groups = state.snapshot_groups.flatMap(one => one.members.map(({ volume }) => volume))
  const mirrored = state.sites.mirrors.flatMap(one => one.volumes)
  const wanted = new Set(scope.sites && ids.length > 0 ? [...roots, ...groups, ...mirrored] : roots)
  const isWanted = (one: VolumeRecord) => wanted.has(one.parent?.volume ?? one.id)
  const [volumes, readers] = [state.volumes, state.readers].map(all =>
    split(all, isWanted, one => one.id),
  )
  const documents = split(
    state.documents,
    one => keys.includes(one.key),
    one => one.key,
  )
  const sites = omitSites(state, scope)
  const part = {
    ...state,
    ...{ disks: [], api_endpoints: [], sites: { ...state.sites, ...sites.empty } },
    ...{ volumes: volumes!.part, readers: readers!.part, documents: documents.part },
    peers: state.peers.filter(one => peers === 'all' || peers.includes(one.id)),
    policies: wanted.size > 0 ? state.policies : [],
  }
  const { disks, api_endpoints, policies, voted } = state
  const merge = (changed: ClusterState) => ({
    ...changed,
    ...{ disks, api_endpoints, policies, peers: state.peers, ...(voted && { voted }) },
    volumes: volumes!.merge(changed.volumes),
    readers: readers!.merge(changed.readers),
    documents: documents.merge(changed.documents),
    sites: { ...changed.sites, ...sites.omitted },
  })
  return { part, merge }
}

function split<T>(all: T[], isWanted: (one: T) => boolean, keyOf: (one: T) => string | number) {
  const others = all.filter(one => !isWanted(one))
  const merge = (changed: T[]) =>
    [...others, ...changed].sort((one, other) => (keyOf(one) < keyOf(other) ? -1 : 1))
  return { part: all.filter(isWanted), merge }
}

function omitSites({ sites }: ClusterState, scope: Scope) {
  const { remotes, targets, damaged, verifications } = sites
  const omitted = { all: {}, jobs: { remotes, targets, damaged, verifications }, none: sites }[
    scope.sites ?? 'none'
  ]
  return { omitted, empty: Object.fromEntries(Object.keys(omitted).map(key => [key, []])) }
}

function scopeOf(state: ClusterState, command: Command): Scope | undefined {
  const changing = (volumes: number[]): Scope => ({ volumes, peers: 'all', sites: 'jobs' })
  const exporting = ({ volume, peer }: { volume: number; peer: number }): Scope =>
    state.readers.some(one => one.id === volume)
      ? { volumes: [volume], peers: [peer] }
      : changing([volume])
  switch (command.type) {
    case 'record_event':
    case 'report_service':
    case 'confirm_time':
    case 'suspend_expiry':
      return {}
    case 'batch':
      return joined(command.commands.map(one => scopeOf(state, one)))
    case 'write_documents':
      return {
        documents: command.writes.map(one => one.key),
        volumes: command.writes.flatMap(one => one.volume ?? []),
      }
    case 'mark_backup':
    case 'change_verification':
      return { sites: 'all' }
    case 'change_backup':
      return command.change.step === 'cancel'
        ? undefined
        : { volumes: [command.volume], sites: 'all' }
    case 'change_mirror':
      return changing(state.sites.mirrors.flatMap(one => one.volumes))
    case 'open_snapshot':
      return { volumes: [command.volume], peers: [command.peer] }
    case 'create_export':
      return exporting(command)
    case 'delete_export':
      return state.exports.filter(one => one.id === command.export).map(exporting)[0]
    case 'attach':
    case 'confirm_fences':
    case 'detach':
    case 'report_layers':
      return changing([command.volume])
    case 'begin_snapshots':
      return changing(command.snapshots.map(one => one.volume))
    case 'delete_snapshots':
      return changing(command.snapshots.map(([volume]) => volume))
    default:
      return undefined
  }
}

/** Returns the scope of a batch, given those of its commands. */
function joined(all: (Scope | undefined)[]): Scope | undefined {
  const scopes = all.filter(one => one !== undefined)
  if (scopes.length < all.length) return undefined
  const sites = (['all', 'jobs'] as const).find(kind => scopes.some(one => one.sites === kind))
  const needsAllPeers = scopes.some(one => one.peers === 'all')
  return {
    volumes: scopes.flatMap(one => one.volumes ?? []),
    documents: scopes.flatMap(one => one.documents ?? []),
    peers: needsAllPeers ? 'all' : scopes.flatMap(one => (one.peers as number[] | undefined) ?? []),
    ...(sites && { sites }),
  }
}
