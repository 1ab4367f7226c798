// Describes what an unfinished cluster recovery has found, and finishes it
// (docs/internals/protocol.md, rules 37 to 39). `shoal status` and `shoal cluster finish-recovery`
// show the same findings.
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { type ClusterState, peerName, type RecoveryReview } from '../../data/state.ts'

/** A peer that keeps a newer state instead of following the recovery. */
export interface NewerPeer {
  peer: string
  /** Cluster time of its last change, in ms since the Unix epoch. */
  time_ms: number
  /** Some of the volumes that it describes differently. */
  volumes: string[]
  /** Number of PGs in which it knows of newer writes. */
  stale_groups: number
}

/** What finishing the recovery discards or accepts. */
export interface ReviewView {
  /** False if there is no recovery, or it has been finished before. */
  is_open: boolean
  /** Number of findings. The operator confirms it, so that nothing unseen is discarded. */
  findings: number
  newer: NewerPeer[]
  /** Names of the volumes whose layers on the disks differ from the cluster state. */
  changed: string[]
  /** Those of `changed` that are not served until the recovery is finished. */
  held: string[]
  /** IDs of the volumes that the disks hold and the cluster state does not list. */
  unknown: number[]
  /** IDs of the disks that stay closed, because they have newer data. */
  withheld: number[]
  /** Names of the peers that are down, and may have a newer state. */
  absent: string[]
}

const none: RecoveryReview = {
  bases: [],
  newer: [],
  changed: [],
  held: [],
  unknown: [],
  withheld: [],
}

/** Returns the findings of the unfinished recovery, if there is one. */
export function reviewView(state: ClusterState): ReviewView {
  const { newer, changed, held, unknown, withheld } = state.recovery ?? none
  const names = new Map(state.volumes.map(volume => [volume.id, volume.name]))
  const namesOf = (ids: number[]) => ids.flatMap(id => names.get(id) ?? [])
  const isAbsent = (id: number) => state.recovery !== null && newer.every(one => one.peer !== id)
  return {
    is_open: state.recovery !== null,
    findings: newer.length + changed.length + unknown.length + withheld.length,
    newer: newer.map(({ peer, time_ms, volumes, stale_pgs }) => ({
      peer: peerName(state, peer),
      time_ms,
      volumes,
      stale_groups: stale_pgs,
    })),
    changed: namesOf(changed),
    held: namesOf(held),
    unknown,
    withheld,
    absent: state.peers
      .filter(peer => peer.state === 'down' && isAbsent(peer.id))
      .map(peer => peer.name),
  }
}

/**
 * Returns the findings, and finishes the recovery if `accepted` is their number.
 * @throws ShoalError `busy` while disks are still reporting; `conflict` if there are new findings.
 */
export async function finishRecovery(
  cluster: ClusterPort,
  accepted: number | null,
): Promise<ReviewView> {
  const state = await cluster.state()
  const view = reviewView(state)
  if (accepted === null || !view.is_open) return view
  // A newer state keeps the inventory open until the operator has decided.
  if (state.unreported !== null && view.newer.length === 0)
    throw new ShoalError('busy', 'the disks are still reporting their replicas', {
      next: 'retry in a few seconds: shoal cluster finish-recovery',
    })
  if (accepted !== view.findings)
    throw new ShoalError('conflict', 'the recovery has found more since it was reviewed', {
      next: 'shoal cluster finish-recovery --dry-run',
    })
  await cluster.propose({ type: 'finish_recovery', findings: accepted })
  return view
}
