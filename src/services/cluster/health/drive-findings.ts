// Reports the disks whose drive has disappeared while their store was running, or hangs.
// `clusterStatus` collects the findings.
import { type ClusterState, peerName } from '../../../data/state.ts'
import { writeOffAdvice } from './offline-advice.ts'
import type { Finding } from './status.ts'

/** Returns a finding for each disk among `removed`, by ID, that the cluster has not given up. */
export function removedDriveFindings(state: ClusterState, removed: ReadonlySet<number>): Finding[] {
  return state.disks
    .filter(disk => removed.has(disk.id) && disk.state !== 'out')
    .map(disk => {
      const peer = peerName(state, disk.peer)
      const writeOff = writeOffAdvice(state, [disk], `shoal disk remove ${disk.id}`)
      return {
        health: 'warn',
        code: 'drive_removed',
        message: `a drive of disk ${disk.id} (${disk.path}) on ${peer} was removed or has died`,
        next: `reconnect it on ${peer}, and the disk returns by itself; if it is permanently lost: ${writeOff}`,
        about: [`disk ${disk.id}`],
      }
    })
}

/** Returns a finding for each disk that its peer reports as stalled, unless the cluster has given it up. */
export function hungDriveFindings(
  state: ClusterState,
  storeStates: ReadonlyMap<number, string>,
): Finding[] {
  return state.disks
    .filter(disk => storeStates.get(disk.id) === 'stalled' && disk.state !== 'out')
    .map(disk => {
      const peer = peerName(state, disk.peer)
      const writeOff = writeOffAdvice(state, [disk], `shoal disk remove ${disk.id}`)
      return {
        health: 'warn',
        code: 'drive_hung',
        message: `a drive of disk ${disk.id} (${disk.path}) on ${peer} hangs, or has only just resumed`,
        next: `check the kernel log on ${peer}; the disk returns by itself once it responds; if it is permanently lost: ${writeOff}`,
        about: [`disk ${disk.id}`],
      }
    })
}
