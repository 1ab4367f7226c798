// Builds the API's representation of shares and NVMe exports from the cluster state.

import {
  type ClusterState,
  type FloatingService,
  type NvmeSettings,
  peerName,
  type ShareSettings,
} from '../../../data/state.ts'
import {
  candidateState,
  isServed,
  reportOf,
  serviceName,
  serviceUri,
} from '../../../state/exports/services.ts'
import { shareRecordOf, type TaskOutcome } from '../../../state/exports/share-records.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { namespaceUuid } from '../servers/nvmet.ts'

/** The clients of a service as `ADDRESS:PORT`; null if the serving peer was not asked or is silent. */
export type Sessions = string[] | null

function commonView(state: ClusterState, service: FloatingService, sessions: Sessions) {
  const served = isServed(state, service)
  const enabledState = served ? ('serving' as const) : ('down' as const)
  return {
    id: service.id,
    volume: serviceName(state, service),
    uri: serviceUri(state, service),
    size: volumeWithId(state, service.volume)!.size_bytes,
    state: service.settings.is_enabled ? enabledState : ('disabled' as const),
    serving_peer: served ? peerName(state, service.owner) : null,
    peers: service.settings.candidates.map(({ peer, portal }) => ({
      name: peerName(state, peer),
      portal,
      state: candidateState(state, service, peer),
      error: reportOf(service, peer)?.error ?? null,
    })),
    sessions,
  }
}

/** Returns a share. `service` must be one. */
export function shareView(state: ClusterState, service: FloatingService, sessions: Sessions) {
  const share = service.settings.protocol as ShareSettings & { type: 'nfs' | 'smb' }
  const { privileged_ports = false, task, last_check, last_trim } = shareRecordOf(state, service)
  return {
    ...commonView(state, service, sessions),
    protocol: share.type,
    address: share.address,
    networks: share.networks,
    read_only_networks: share.read_only_networks,
    root_squash: share.squashes_root,
    users: share.users.map(({ name, read_only }) => ({ name, read_only })),
    privileged_ports,
    task: task ? { id: task.id, kind: task.kind } : null,
    last_check: last_check ? outcomeView(last_check) : null,
    last_trim: last_trim ? outcomeView(last_trim) : null,
  }
}

function outcomeView({ time_ms, ...outcome }: TaskOutcome) {
  return { ...outcome, ended_at: new Date(time_ms).toISOString() }
}

/** Returns an NVMe export. `service` must be one. */
export function nvmeView(state: ClusterState, service: FloatingService, sessions: Sessions) {
  const { nqn, transports, hosts } = service.settings.protocol as NvmeSettings
  const uuid = namespaceUuid(service.identity)
  return {
    ...commonView(state, service, sessions),
    kind: 'nvme' as const,
    nqn,
    uuid,
    transports,
    hosts,
  }
}
