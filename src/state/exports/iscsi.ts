// Lookups in the iSCSI part of the cluster state (docs/internals/iscsi.md).
import type { ClusterState, IscsiTarget, PortalRecord } from '../../data/state.ts'

/** Returns the iSCSI target of a volume, if it has one. */
export function targetOf(state: ClusterState, volume: number): IscsiTarget | undefined {
  return state.iscsi.targets.find(one => one.volume === volume)
}

/** Returns the portal of a peer, if it has one. */
export function portalOf(state: ClusterState, peer: number): PortalRecord | undefined {
  return state.iscsi.portals.find(one => one.peer === peer)
}

/** Returns whether initiators can reach the portal of a peer, as far as the state shows. */
export function isPortalUp(state: ClusterState, peer: number): boolean {
  const isDown = state.peers.some(one => one.id === peer && one.state === 'down')
  return !isDown && !portalOf(state, peer)?.report?.error
}

/** Returns the URI of a target's LUN through one gateway, in the form of libiscsi and QEMU. */
export function iscsiUri(state: ClusterState, target: IscsiTarget, peer: number): string {
  return `iscsi://${portalOf(state, peer)?.address}/${target.name}/0`
}
