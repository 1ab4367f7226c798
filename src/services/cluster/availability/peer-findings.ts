// Health findings about peers and zones that are down, isolated or silent.

import type { Finding } from '../../../common/finding.ts'
import {
  attachmentOn,
  type ClusterState,
  hasMissingDisks,
  isActive,
  isInMaintenance,
  type PeerRecord,
  type VolumeRecord,
} from '../../../data/state.ts'
import { isDisposable } from '../../../state/documents/disposable.ts'
import { serviceOf } from '../../../state/exports/services.ts'
import { workloadOf } from '../../../state/exports/workloads.ts'
import { countReplicas } from '../../../state/holdings.ts'
import { attachedVolumes } from '../../../state/volume-subsets.ts'
import type { HealthContext } from '../health-source.ts'
import { isAbsent, reachAdvice, withDeadDrainers } from '../liveness.ts'
import { replacementAdvice } from '../replacement/health.ts'
import { briefPeerAdvice, checkOwnNetwork, downPeerAdvice } from './offline-advice.ts'
import { briefForecast, describeDowntime, rebuildForecast } from './rebuild-forecast.ts'

const namesShownMax = 3

/** Returns the volumes that no client can use, because all peers that have them attached are down. */
export function volumesOnDownPeers(state: ClusterState): VolumeRecord[] {
  const down = new Set(state.peers.filter(peer => peer.state === 'down').map(peer => peer.id))
  if (down.size === 0) return []
  return attachedVolumes(state).filter(
    volume =>
      isActive(volume) &&
      volume.attachments.length > 0 &&
      volume.attachments.every(one => down.has(one.peer)),
  )
}

/** Reports each peer that is down. `state` includes the peers that have returned. */
export function peerFindings(
  state: ClusterState,
  { self, nowMs, isRunning, presenceOf }: HealthContext,
): Finding[] {
  // A draining peer is never marked down. Its absence matters until it is empty and has no vote.
  const hasFailedInDrain = ({ id, state: recorded }: PeerRecord) => {
    if (recorded !== 'draining' || presenceOf(id) !== 'down' || isRunning(id)) return false
    if (state.voters.includes(id)) return true
    const held = countReplicas(state)
    return state.disks.some(disk => disk.peer === id && held(disk.id).pgs > 0)
  }
  return state.peers
    .filter(peer => peer.state === 'down' || hasFailedInDrain(peer))
    .filter(peer => !hasMissingDisks(state, peer.id))
    .map(peer =>
      isRunning(peer.id) ? isolatedFinding(peer, self) : downFinding(state, peer, nowMs),
    )
}

function isolatedFinding({ id, name }: PeerRecord, self: number | null): Finding {
  const message = `peer ${name} is running, but the cluster considers it down`
  const repair = `if this persists, repair the network between ${name} and the leader: shoal peer links ${name}`
  return {
    health: 'warn',
    code: 'peer_down',
    message,
    next: id === self ? checkOwnNetwork : repair,
    about: [`peer ${id}`],
  }
}

/**
 * Reports a peer that is down. Once a peer's replicas are being rebuilt elsewhere, starting it is
 * no longer the advice.
 */
function downFinding(state: ClusterState, peer: PeerRecord, nowMs: number): Finding {
  const { id, name } = peer
  const own = state.disks.filter(disk => disk.peer === id)
  const isGivenUp = own.length > 0 && own.every(disk => disk.state === 'out')
  const detail = isGivenUp ? ': its replicas are being rebuilt elsewhere' : ''
  const replacing = replacementAdvice(state, peer)
  const sinceMs = state.peers_down.find(one => one.peer === id)?.since_ms
  return {
    health: 'warn',
    code: 'peer_down',
    message: `peer ${name} is down${detail}${rebuildForecast(state, own)}`,
    next: replacing ?? downPeerAdvice(state, name, own, isGivenUp),
    brief: {
      message: `peer ${name} ${describeDowntime(sinceMs, nowMs)}${detail}${briefForecast(state, own, nowMs)}`,
      next: (replacing ?? briefPeerAdvice(state, name, own, isGivenUp)) + moveAdvice(state, id),
    },
    about: [`peer ${id}`],
  }
}

/** Returns the clause that names the volumes that are unavailable without `peer`, or an empty text. */
function moveAdvice(state: ClusterState, peer: number): string {
  const held = volumesOnDownPeers(state).filter(volume => attachmentOn(volume, peer))
  return held.length === 0 ? '' : `; meanwhile, attach ${namesOf(held)} on another peer`
}

function namesOf(volumes: readonly VolumeRecord[]): string {
  const names = volumes.slice(0, namesShownMax).map(volume => volume.name)
  const more = volumes.length > names.length ? ` and ${volumes.length - names.length} more` : ''
  return names.join(', ') + more
}

/**
 * Reports the volumes whose clients have stopped with their peer, or wait because it is cut off. The
 * operator has chosen that for a peer in maintenance. A service moves by itself, and has its own finding if
 * it cannot.
 */
export function strandedFindings(state: ClusterState, view: HealthContext): Finding[] {
  const { nowMs, isRunning } = view
  const unserved = volumesOnDownPeers(withDeadDrainers(state, view)).filter(
    one => !serviceOf(state, one.id) && !workloadOf(state, one.id) && !isDisposable(state, one),
  )
  return state.peers.flatMap((peer): Finding[] => {
    const { id, name } = peer
    const held = unserved.filter(volume => attachmentOn(volume, id))
    if (held.length === 0 || isInMaintenance(peer, nowMs)) return []
    const [event, step] = isRunning(id)
      ? ['was cut off', `repair the network to ${name}`]
      : ['went down', `start ${name}`]
    return [
      {
        health: 'error',
        code: 'volumes_stranded',
        message: `no client can use ${namesOf(held)}, which ${name} had attached when it ${event}`,
        next: `${step}, or attach the volumes on another peer; for one that is not needed now: shoal volume release VOLUME --peer ${name}`,
        about: [`peer ${id}`],
      },
    ]
  })
}

/** Reports peers that are `in` although no gossip has arrived from them for a long time. */
export function silentPeerFindings({ state, presenceOf }: HealthContext): Finding[] {
  // Without a leader, such a peer is shown as down, and the lack of a leader is the finding.
  if (!state.reachable) return []
  return state.peers
    .filter(peer => peer.state === 'in' && presenceOf(peer.id) === 'down')
    .map(peer => ({
      health: 'warn' as const,
      code: 'peer_silent',
      message: `no gossip received from peer ${peer.name}, although the leader considers it up`,
      next: `check the daemon on ${peer.name}, and that its gossip.listen address is reachable`,
      about: [`machine ${peer.id}` as const],
    }))
}

/** Reports each zone of several peers that are all down, or all cut off from the others. */
export function zoneFindings(state: ClusterState, view: HealthContext): Finding[] {
  const isCutOff = (id: number) =>
    state.faults.exclusions.some(one => one.peer === id && one.cause === 'partition')
  const members = state.peers.filter(peer => !peer.client && peer.state !== 'out')
  return [...Map.groupBy(members, peer => peer.domains.zone)].flatMap(
    ([zone, peers]): Finding[] => {
      if (zone === '' || peers.length < 2 || peers.length === members.length) return []
      if (!peers.every(peer => isAbsent(state, peer, view) || isCutOff(peer.id))) return []
      const runs = (id: number) =>
        view.isRunning(id) || peers.some(peer => peer.id === id && !isAbsent(state, peer, view))
      const isCut = peers.some(peer => runs(peer.id))
      const message = `zone ${zone} is ${isCut ? 'cut off from the other zones' : 'down'}`
      const next = `${reachAdvice(peers, runs)}; meanwhile, attach its volumes in another zone`
      const sinceMs = state.peers_down.findLast(one =>
        peers.some(peer => peer.id === one.peer),
      )?.since_ms
      return [
        {
          health: 'warn',
          code: 'zone_down',
          message,
          next,
          ...(!isCut && {
            brief: { message: `zone ${zone} ${describeDowntime(sinceMs, view.nowMs)}`, next },
          }),
          about: peers.map(({ id }) => `peer ${id}` as const),
        },
      ]
    },
  )
}
