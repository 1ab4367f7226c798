// Presents what each peer reports about its own machine: its findings, and its failing background tasks.

import type { Finding, Subject } from '../../../common/finding.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'
import { slowDisksOf } from '../disks/disk-findings.ts'
import type { LocalContext } from '../health-source.ts'
import type { PeerReports } from '../peer-reports.ts'

/**
 * Returns the findings that the peers have reported about their machines, each with its peer's name
 * added. The last report of a peer that is down is obsolete, and ignored.
 */
export function machineFindings({ state, reports, presenceOf }: LocalContext): Finding[] {
  const seemsSlow = (peer: number) => hasSlowParts(state, reports, peer)
  const reporting = state.peers.filter(peer => presenceOf(peer.id) !== 'down')
  return reporting.flatMap(peer => {
    const { id, name } = peer
    const { findings = [], failures = [] } = reports.of(id) ?? {}
    const shown = findings.filter(one => one.code !== 'processor_busy' || seemsSlow(id))
    const about = [`machine ${id}` as const]
    const isStarved = findings.some(one => one.code === 'processor_starved')
    const named = shown.map(finding => ({
      ...finding,
      message: `on ${name}, ${finding.message}`,
      next: `on ${name}, ${finding.next}`,
      ...(finding.code === 'system_disk_failed' && { about: effectsOfStall(state, peer) }),
      ...(finding.code === 'processor_starved' && {
        about: effectsOfStarvation(state, peer, presenceOf),
      }),
      ...(finding.code === 'system_disk_slow' && isStarved && { about }),
    }))
    const failing = failures.map(one => ({
      ...failedTaskFinding(name, one.task, one.message),
      about,
    }))
    return [...named, ...failing]
  })
}

/**
 * Returns whether a link or a disk of `peer` is measured as slow. A busy processor is reported only
 * then, instead of those parts, because a busy machine that keeps up is no problem.
 */
function hasSlowParts(state: ClusterState, reports: PeerReports, peer: number): boolean {
  const hasSlowLink = [...reports.pathFaults()].some(([from, paths]) =>
    paths.some(({ fault, to }) => fault === 'slow' && (from === peer || to === peer)),
  )
  const slow = slowDisksOf(state, reports.writeLatencies())
  return hasSlowLink || slow.some(({ disk }) => disk.peer === peer)
}

/**
 * Returns the subjects whose findings a stall of a peer can explain, as by a failed system disk. It can
 * lose its lease, and the cluster can lose its leader if that peer's vote is needed.
 */
function effectsOfStall(state: ClusterState, { id, state: recorded }: PeerRecord): Subject[] {
  const subjects: Subject[] = [`machine ${id}`]
  if (recorded === 'down') subjects.push(`peer ${id}`)
  if (!state.reachable && state.voters.includes(id)) subjects.push('leader')
  return subjects
}

/** A leader that lacks processor time also misses the renewals of peers that are running. */
function effectsOfStarvation(
  state: ClusterState,
  peer: PeerRecord,
  presenceOf: LocalContext['presenceOf'],
): Subject[] {
  const missed = state.peers.filter(
    one => peer.id === state.leader && one.state === 'down' && presenceOf(one.id) === 'up',
  )
  return [...effectsOfStall(state, peer), ...missed.map(({ id }) => `peer ${id}` as const)]
}

/** Returns the finding about a background task of the peer `name`. `task` completes "fails to". */
export function failedTaskFinding(name: string, task: string, error: string): Finding {
  return {
    health: 'warn',
    code: 'loop_failed',
    message: `peer ${name} fails to ${task}: ${error}`,
    next: `check the daemon log on ${name}; if its machine is not the cause, report the bug`,
  }
}
