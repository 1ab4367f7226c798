// Says which objects a name refers to, so that a client can notice when the name has passed to another
// object (src/api/shown-objects.ts). Disks and exports are absent, because requests name them by their IDs.
import { createHash } from 'node:crypto'
import { type Static, Type } from 'typebox'
import { type ClusterState, snapshotsOf } from '../data/state.ts'
import { volumeNamed } from '../data/state-delta.ts'
import { projects } from './documents/projects.ts'
import { allServices, serviceName } from './exports/services.ts'
import { recycledNamed } from './lookups.ts'
import { namedSchedules } from './schedules/records.ts'

/** An object that has a name. Another object of that kind and name has another `id`. */
export const IdentitySchema = Type.Object({
  name: Type.String(),
  kind: Type.String(),
  id: Type.String({ description: 'differs for another object of this kind and name' }),
})

/** A value of `IdentitySchema`. */
export type Identity = Static<typeof IdentitySchema>

type Finder = (state: ClusterState, name: string) => string | number | undefined

function named<T extends { name: string }>(records: readonly T[], name: string): T | undefined {
  return records.find(one => one.name === name)
}

/** Identifies a record without an ID by what it stands for. `settings` must contain no secret. */
function digestOf(settings: object | string | undefined): string | undefined {
  if (settings === undefined) return undefined
  return createHash('sha256').update(JSON.stringify(settings)).digest('hex').slice(-16)
}

/** The kinds that a token for some volumes may see, if the name has its prefix. */
const volumeKinds: Record<string, Finder> = {
  volume: (state, name) => volumeNamed(state, name)?.id,
  'deleted volume': (state, name) => recycledNamed(state, name).at(-1)?.id,
  snapshot: (state, name) => {
    const [owner, snapshot] = name.split('@') as [string, string?]
    const volume = snapshot === undefined ? undefined : volumeNamed(state, owner)
    return volume && named(snapshotsOf(volume), snapshot!)?.id
  },
}

const clusterKinds: Record<string, Finder> = {
  peer: (state, name) => named(state.peers, name)?.id,
  policy: (state, name) => named(state.policies, name)?.id,
  token: (state, name) => digestOf(named(state.api_tokens, name)?.hash),
  mirror: (state, name) => named(state.sites.mirrors, name)?.created_ms,
  remote: (state, name) => named(state.sites.remotes, name)?.cluster,
  service: (state, name) =>
    allServices(state).find(one => serviceName(state, one) === name)?.identity,
  project: (state, name) => {
    const project = projects.get(state, name)
    return project && (project.id ?? 0)
  },
  'backup target': (state, name) => digestOf(named(state.sites.targets, name)?.place),
  schedule: (state, name) => digestOf(named(namedSchedules(state), name)),
  'alert target': (state, name) => digestOf(named(state.alerts.targets, name)?.channel),
  'reserved name': (state, name) => {
    const holds = state.held_names.filter(one => one.claim.name === name)
    return holds.length > 0 ? digestOf(holds) : undefined
  },
  host: (state, name) => digestOf(named(state.iscsi.hosts, name)?.initiators),
}

/**
 * Returns the objects that are called `name`. `isOnlyVolumes` selects volumes and snapshots, and `kind`
 * one kind, so that a transaction does not depend on the tables of the others.
 */
export function identitiesOf(
  state: ClusterState,
  name: string,
  wanted: { isOnlyVolumes: boolean; kind?: string | undefined },
): Identity[] {
  const finders = wanted.isOnlyVolumes ? volumeKinds : { ...volumeKinds, ...clusterKinds }
  return Object.entries(finders).flatMap(([kind, find]) => {
    const id = (wanted.kind ?? kind) === kind ? find(state, name) : undefined
    return id === undefined ? [] : [{ name, kind, id: String(id) }]
  })
}
