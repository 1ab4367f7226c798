// What the API shows of a volume: a plain function of the cluster state.

import { effectivePolicyState } from '../cluster/health/blocked-io.ts'
import { cutOffVolumes } from '../cluster/health/cut-off-peers.ts'
import type { PolicyState, PresenceOf } from '../cluster/views.ts'
import {
  type ClusterState,
  type ExportRecord,
  type PolicyRecord,
  peerName,
  pgsOf,
  policyName,
  type VolumeRecord,
} from '../data/state.ts'
import { nbdUri } from './nbd-uri.ts'

export interface VolumeView {
  name: string
  id: number
  size: number
  /** Bytes written and not discarded, one copy; null in lists, and when nobody who holds it answers. */
  used: number | null
  /** Copies are away, being filled or being moved. */
  used_is_estimate: boolean
  block_size: number
  policy: string
  state: PolicyState | 'deleting'
  attached: { peer: string; via: string; read_only: boolean; generation: number } | null
  /** Peers whose device answers EIO, because another peer took the volume over. */
  fenced: string[]
  exports: ExportView[]
  created_at: string
}

export interface Used {
  bytes: number
  isEstimate: boolean
}

export interface ExportView {
  id: number
  volume: string
  peer: string
  kind: string
  uri: string
}

/** Every volume there is; those of one policy are in the same state, which takes a look at all its groups. */
export function volumeViews(state: ClusterState, presenceOf: PresenceOf): VolumeView[] {
  const stateOf = statesOf(state, state.policies, presenceOf)
  return state.volumes.map(volume => viewOf(state, volume, null, stateOf))
}

export function volumeView(
  state: ClusterState,
  volume: VolumeRecord,
  used: Used | null,
  presenceOf: PresenceOf,
): VolumeView {
  const policies = state.policies.filter(one => one.id === volume.policy)
  return viewOf(state, volume, used, statesOf(state, policies, presenceOf))
}

type StateOf = (volume: VolumeRecord) => PolicyState

function statesOf(state: ClusterState, policies: PolicyRecord[], presenceOf: PresenceOf): StateOf {
  const states = new Map(
    policies.map(one => [one.id, effectivePolicyState(state, one, presenceOf)]),
  )
  const cutOff = cutOffVolumes(state)
  return ({ id, policy }) => (cutOff.has(id) ? 'blocked' : (states.get(policy) ?? 'empty'))
}

function viewOf(
  state: ClusterState,
  volume: VolumeRecord,
  used: Used | null,
  stateOf: StateOf,
): VolumeView {
  const { attachment } = volume
  return {
    name: volume.name,
    id: volume.id,
    size: volume.size_bytes,
    used: used?.bytes ?? null,
    used_is_estimate: used?.isEstimate ?? false,
    block_size: volume.block_size,
    policy: policyName(state, volume.policy),
    state: volume.state === 'active' ? stateOf(volume) : 'deleting',
    attached: attachment && {
      peer: peerName(state, attachment.peer),
      via: attachment.via,
      // What was said of a device ends with it.
      read_only: attachment.via !== 'export' && attachment.read_only,
      generation: attachment.generation,
    },
    fenced: volume.fenced.map(one => peerName(state, one.peer)),
    exports: state.exports
      .filter(one => one.volume === volume.id)
      .map(one => exportView(state, one)),
    created_at: new Date(volume.created_ms).toISOString(),
  }
}

export function exportView(state: ClusterState, record: ExportRecord): ExportView {
  const volume = state.volumes.find(one => one.id === record.volume)
  const name = volume?.name ?? `volume ${record.volume}`
  return {
    id: record.id,
    volume: name,
    peer: peerName(state, record.peer),
    kind: record.kind,
    uri: nbdUri(name, record.path),
  }
}

/**
 * One copy's bytes from what the disks hold whose peers answered: in all they have `slots` copies of the
 * policy's placement groups, so the sum is scaled to one of each.
 */
export function usedBytes(
  state: ClusterState,
  volume: VolumeRecord,
  writtenByDisk: Readonly<Record<string, number>>,
): Used | null {
  const pgs = pgsOf(state, volume.policy)
  const copies = pgs.flatMap(pg => pg.in_sync)
  const told = copies.filter(disk => writtenByDisk[disk] !== undefined)
  if (told.length === 0) return null
  const written = [...new Set(told)].reduce((sum, disk) => sum + writtenByDisk[disk]!, 0)
  const [first] = pgs
  const isWhole = pgs.every(
    ({ members, in_sync }) =>
      in_sync.length === members.length && in_sync.length === first!.in_sync.length,
  )
  return {
    bytes: Math.round((written * pgs.length) / told.length),
    isEstimate: !isWhole || told.length < copies.length,
  }
}
