// Determines whether a peer can be stopped temporarily without harm to the quorum, to I/O or to
// attached volumes. It is a pure function of the cluster state, called by `Peers.okToStop`.

import { countUsable, hasShards } from '../../../common/shards.ts'
import { availableDisks, type Observations } from '../../../data/presence.ts'
import {
  attachedOn,
  type ClusterState,
  dataShards,
  isInMaintenance,
  memberNoun,
  type PeerRecord,
  type PolicyRecord,
  peerName,
  pgsOf,
  width,
} from '../../../data/state.ts'
import { disposablePolicies, isDisposable } from '../../../state/documents/disposable.ts'
import { fragileClients } from '../../../state/documents/flagged-clients.ts'
import { workloadsOf } from '../../../state/exports/workloads.ts'
import { describeLoss } from '../../../state/holdings.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { Abilities } from '../abilities.ts'

/** The verdict on stopping a peer. */
export interface StopCheck {
  ok: boolean
  /** One sentence for each consequence of stopping the peer; empty if `ok`. */
  reasons: string[]
}

/**
 * Checks what stopping `peer` would affect. `seen` adds failures that are not yet committed. With
 * `isRestart`, the peer's own volumes are no obstacle, because they survive a restart of the daemon.
 */
export function okToStop(
  state: ClusterState,
  peer: PeerRecord,
  seen: Observations,
  isRestart = false,
): StopCheck {
  const quorumLoss = quorumReasons(state, peer, seen)
  // Without a quorum the peer's replicas cannot be evicted, and every in-sync replica must confirm
  // reads.
  const blockedIo = quorumLoss.length > 0 ? 'reads and writes' : 'writes'
  const reasons = [
    ...quorumLoss,
    ...replicaReasons(state, peer, availableDisks(state, seen), blockedIo),
    ...(isRestart
      ? migrationReasons(state, peer)
      : [...headReasons(state, peer), ...standbyReasons(state, peer, seen)]),
  ]
  return { ok: reasons.length === 0, reasons }
}

/**
 * Checks a restart of the daemon. Unlike a maintenance window, in which machines can still be moved, that
 * fails the I/O of a machine that does not reconnect.
 */
export function okToRestart(state: ClusterState, peer: PeerRecord, seen: Observations): StopCheck {
  const fragile = peer.state === 'down' ? [] : (fragileClients.get(state, `${peer.id}`) ?? [])
  const reasons = [
    ...okToStop(state, peer, seen, true).reasons,
    ...systemDiskReasons(peer, seen),
    ...workloadReasons(state, peer),
    ...fragile.map(
      ({ pid, name, volume }) =>
        `process ${pid} (${name}) uses ${volumeWithId(state, volume)?.name ?? 'a volume'}, and has a ` +
        'disk that does not wait for a reconnection: migrate it, or start it again with that option',
    ),
  ]
  return { ok: reasons.length === 0, reasons }
}

/**
 * Checks the start of a maintenance window at the cluster time `nowMs`. Other peers that are in
 * maintenance count as stopped. The peer's own volumes are no obstacle, because shares and NVMe exports
 * leave a peer only once its maintenance has begun.
 */
export function okToMaintain(
  state: ClusterState,
  peer: PeerRecord,
  seen: Observations,
  nowMs: number,
): StopCheck {
  return checkWithMaintenance(state, peer, nowMs, planned => {
    const reasons = [
      ...okToStop(planned, peer, seen, true).reasons,
      ...standbyReasons(planned, peer, seen),
    ]
    return { ok: reasons.length === 0, reasons }
  })
}

/**
 * Returns what would let `peer` stop after `okToMaintain` has refused that. Waiting does not help a policy
 * that needs the peer even if all of its replicas are in sync.
 */
export function stopAdvice(state: ClusterState, peer: PeerRecord): string {
  const disks = new Set(state.disks.filter(disk => disk.peer === peer.id).map(disk => disk.id))
  const disposable = disposablePolicies(state)
  const needsPeer = (policy: PolicyRecord) =>
    policy.pgs.some(pg => {
      const here = pg.members.filter(disk => disks.has(disk)).length
      return pg.members.length === width(policy) && here > width(policy) - policy.min_in_sync
    })
  const dependent = state.policies.find(one => !disposable.has(one.id) && needsPeer(one))
  if (!dependent) return 'wait until shoal status is healthy and no other peer is in maintenance'
  return `policy ${dependent.name} never survives the stop of ${peer.name}, so give it more replicas; if its volumes can be made again: shoal policy set ${dependent.name} --disposable`
}

/**
 * Runs `check` of `peer` as if the other peers that are in maintenance at the cluster time `nowMs` were
 * down, because they may stop at any moment. A refusal names them first.
 */
export function checkWithMaintenance(
  state: ClusterState,
  peer: PeerRecord,
  nowMs: number,
  check: (state: ClusterState) => StopCheck,
): StopCheck {
  const others = state.peers.filter(one => one.id !== peer.id && isInMaintenance(one, nowMs))
  const peers = state.peers.map(one =>
    others.includes(one) ? { ...one, state: 'down' as const } : one,
  )
  const { ok, reasons } = check({ ...state, peers })
  if (ok) return { ok, reasons }
  return { ok, reasons: [...others.map(one => `${one.name} is in maintenance`), ...reasons] }
}

/**
 * Returns a reason not to stop a peer if its system disk has failed. Its daemon might not start
 * again, because it writes to the peer directory when it starts.
 */
function systemDiskReasons(peer: PeerRecord, seen: Observations): string[] {
  if (peer.state === 'down' || !seen.hasFailedSystemDisk?.(peer.id)) return []
  return [
    'its system disk has failed, so its daemon might not start again, and its volumes would stay unavailable',
  ]
}

function quorumReasons(state: ClusterState, peer: PeerRecord, seen: Observations): string[] {
  if (!state.reachable) return ['no leader is reachable, so the effect cannot be determined']
  if (!state.voters.includes(peer.id)) return []
  const abilities = new Abilities(state, seen)
  if (abilities.keepsQuorumAfterStop(peer.id)) return []
  const left = abilities.voters(new Set([peer.id]))
  const failed = state.voters.filter(id => id !== peer.id && seen.hasFailedSystemDisk?.(id))
  const names = left.map(id => peerName(state, id)).join(', ') || 'none'
  return [
    `the quorum would be lost (remaining voters: ${names}): no changes are possible until it returns`,
    ...failed.map(id => `${peerName(state, id)} cannot vote, because its system disk has failed`),
  ]
}

function replicaReasons(
  state: ClusterState,
  peer: PeerRecord,
  available: ReadonlySet<number>,
  blockedIo: string,
): string[] {
  const disks = new Set(state.disks.filter(disk => disk.peer === peer.id).map(disk => disk.id))
  const remains = (disk: number) => available.has(disk) && !disks.has(disk)
  const disposable = disposablePolicies(state)
  return state.policies.flatMap(policy => {
    if (disposable.has(policy.id)) return []
    const here = pgsOf(state, policy.id).filter(pg => pg.in_sync.some(disk => disks.has(disk)))
    const left = here.map(pg => countUsable(pg, remains))
    const lost = left.filter(count => count < dataShards(policy)).length
    const few = left.filter(count => count < policy.min_in_sync).length - lost
    const lost_coded = here.some(hasShards) ? lost : 0
    const found: string[] = []
    if (lost > 0) found.push(`policy ${policy.name}: ${describeLoss({ lost, lost_coded })}`)
    if (few > 0)
      found.push(
        `policy ${policy.name}: ${few} placement groups would have fewer than ` +
          `${policy.min_in_sync} ${memberNoun(policy)}s in sync, which blocks ${blockedIo}`,
      )
    return found
  })
}

/**
 * Returns a reason against a restart for each vhost-user disk of the peer that is being migrated. A
 * guest can lose a vhost-user disk that reconnects during its migration (rule V11).
 */
function migrationReasons(state: ClusterState, peer: PeerRecord): string[] {
  const own = state.exports.filter(
    one => one.peer === peer.id && one.endpoint.type === 'vhost_user',
  )
  return state.volumes
    .filter(volume => volume.is_handing_over && own.some(one => one.volume === volume.id))
    .map(volume => `the virtual machine that uses ${volume.name} is migrating`)
}

/**
 * Returns a reason against a stop for each unit or domain that the peer runs as a service. A daemon
 * that is stopped kills a unit or a domain whose own stop is slow. NBD clients only reconnect.
 */
function workloadReasons(state: ClusterState, peer: PeerRecord): string[] {
  if (peer.state === 'down') return []
  return workloadsOf(state)
    .filter(one => one.holder?.peer === peer.id && one.settings.protocol.kind !== 'nbd')
    .map(one => one.settings.protocol.name)
    .map(
      name => `service ${name} would be stopped; first: shoal service set ${name} --serve-on PEER`,
    )
}

/**
 * Returns a reason not to stop a peer if volumes are attached on it. Their clients there would lose
 * them, even if other peers share the volumes. An iSCSI export with several gateways has no client on
 * the peer, and `standbyReasons` checks that another gateway can serve it.
 */
function headReasons(state: ClusterState, peer: PeerRecord): string[] {
  const redundant = state.iscsi.targets.filter(one => one.gateways.length > 1)
  const withOtherPaths = new Set(redundant.map(one => one.volume))
  const held = attachedOn(state, peer.id).filter(
    volume => !withOtherPaths.has(volume.id) && !isDisposable(state, volume),
  )
  if (held.length === 0) return []
  const names = held.slice(0, 5).map(volume => volume.name)
  const more = held.length > names.length ? ` and ${held.length - names.length} more` : ''
  return [`volumes attached on it would become unavailable: ${names.join(', ')}${more}`]
}

/**
 * Returns a reason not to stop a peer for each service whose standby peers cannot take over. A
 * service that has only one peer is no reason, because it is known to stop with that peer.
 */
function standbyReasons(state: ClusterState, peer: PeerRecord, seen: Observations): string[] {
  return new Abilities(state, seen)
    .served()
    .filter(({ peers, isRedundant }) => isRedundant && peers.every(one => one.id === peer.id))
    .map(({ title }) => `no other peer could serve ${title} now`)
}
