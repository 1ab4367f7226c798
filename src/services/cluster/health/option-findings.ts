// Health findings about encrypted and thick volumes. `clusterStatus` collects them.

import { type ClusterState, isActive } from '../../../data/state.ts'
import { volumeSubset } from '../../../data/state-delta.ts'
import { peersWithoutKey } from '../../../state/keys.ts'
import { makeRoomAdvice } from './space-findings.ts'
import type { Finding } from './status.ts'

const volumesWithLostKey = volumeSubset(one => isActive(one) && one.encryption.kind === 'lost')

/** A new key, or a new peer, normally needs a second. */
const distributionMs = 30_000

/** Reports running peers that lack the cluster key, and volumes whose key is lost. */
export function keyFindings(state: ClusterState, nowMs: number): Finding[] {
  const findings: Finding[] = []
  const isOverdue = (sinceMs: number) => nowMs > sinceMs + distributionMs
  const lacking = peersWithoutKey(state).filter(
    one => one.state === 'in' && isOverdue(one.joined_ms),
  )
  if (lacking.length > 0 && isOverdue(state.keys.created_ms)) {
    findings.push({
      health: 'error',
      code: 'key_missing',
      message: `the cluster key ${state.keys.current} is missing on ${lacking.map(one => one.name).join(', ')}: encrypted volumes and disks may wait there`,
      next: 'start a peer that has it, or on any peer: shoal key import RECOVERY_FILE',
    })
  }
  for (const { name } of volumesWithLostKey(state)) {
    findings.push({
      health: 'error',
      code: 'volume_key_lost',
      message: `${name} cannot be read: it got a new key after the state that the cluster was recovered from`,
      next: `restore a backup, and: shoal volume delete ${name}`,
    })
  }
  return findings
}

/** Reports the disks among `overcommitted`, by ID, that cannot keep the promise of their thick volumes. */
export function reservationFindings(
  state: ClusterState,
  overcommitted: ReadonlySet<number>,
): Finding[] {
  const ids = state.disks.filter(one => one.state === 'in' && overcommitted.has(one.id))
  if (ids.length === 0 || !state.volumes.some(one => one.is_thick)) return []
  return [
    {
      health: 'warn',
      code: 'reservation_unmet',
      message: `thick volumes have reserved more than is free on disk${ids.length === 1 ? '' : 's'} ${ids.map(one => one.id).join(', ')}: their writes may fail with ENOSPC`,
      next: makeRoomAdvice,
    },
  ]
}
