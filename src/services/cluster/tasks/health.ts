// The health of background tasks: those that are paused or blocked, and scrubs that are overdue.

import { formatDuration } from '../../../common/duration.ts'
import type { Finding } from '../../../common/finding.ts'
import { downDisks } from '../../../data/presence.ts'
import type { ClusterState } from '../../../data/state.ts'
import {
  diskScrubs,
  scrubIntervalMs,
  scrubSettingsOf,
} from '../../../state/documents/scrub-records.ts'
import type { TaskView } from '../../tasks/task-view.ts'
import { disputeObstacle } from '../disputed-pgs.ts'
import type { HealthSource } from '../health-source.ts'
import { isScrubPaused } from './scrub-tasks.ts'

const dayMs = 86_400_000

/** The health check that reports paused, blocked and overdue background tasks. */
export const taskHealth: HealthSource = ({ state, nowMs, movement }) => [
  ...pausedTaskFindings(state),
  ...overdueScrubFindings(state, nowMs),
  ...movementFindings(movement),
]

/** The next step whenever redundancy is missing and the rebuild is paused. */
export const resumeRebuildAdvice = 'resume the rebuild: shoal task resume rebuild'

/** Warns of the pauses that put data at risk if they are forgotten. */
function pausedTaskFindings({ tasks }: ClusterState): Finding[] {
  const findings: Finding[] = []
  if (tasks.is_rebuild_paused) {
    const message = 'the rebuild is paused, so lost redundancy is not restored'
    findings.push({ health: 'warn', code: 'task_paused', message, next: resumeRebuildAdvice })
  }
  const disks = tasks.scrubs.filter(one => one.is_paused).map(one => one.disk)
  if (disks.length > 0) {
    findings.push({
      health: 'warn',
      code: 'task_paused',
      message: `scrubs are paused on disk${disks.length === 1 ? '' : 's'} ${disks.join(', ')}, so corruption may go unnoticed`,
      next: `resume them: shoal task resume scrub-disk-${disks[0]}`,
    })
  }
  return findings
}

/**
 * Reports the disks whose scrub is overdue. A scrub starts one interval after the last, takes up to
 * half of one, and may wait a day for its window.
 */
function overdueScrubFindings(state: ClusterState, nowMs: number): Finding[] {
  const settings = scrubSettingsOf(state)
  const records = diskScrubs.all(state)
  const away = downDisks(state)
  return state.disks.flatMap((disk): Finding[] => {
    const { id, path } = disk
    const record = records.get(`${id}`)
    if (!record || disk.state !== 'in' || away.has(id) || isScrubPaused(state, id)) return []
    const countedFromMs = Math.max(record.since_ms, settings.changed_ms ?? 0)
    if (nowMs - countedFromMs <= 2 * scrubIntervalMs(settings, disk) + dayMs) return []
    const age = `${record.is_scrubbed ? '' : 'at least '}${formatDuration(nowMs - record.since_ms)}`
    return [
      {
        health: 'warn',
        code: 'scrub_overdue',
        message: `disk ${id} (${path}) has not been scrubbed completely for ${age}`,
        next: `on its peer: shoal disk scrub ${id}; if scrubs take too long: shoal cluster set --scrub-interval DURATION`,
      },
    ]
  })
}

/**
 * Reports blocked tasks, which do not finish without the operator's help. A replacement has its own finding,
 * and so have replicas that differ.
 */
function movementFindings(movement: readonly TaskView[]): Finding[] {
  return movement
    .filter(task => task.state === 'blocked' && task.kind !== 'replace')
    .filter(task => !task.message?.endsWith(disputeObstacle))
    .map(task => ({
      health: 'warn' as const,
      code: 'placement_blocked',
      message: task.message ?? task.id,
      next:
        task.kind === 'drain'
          ? 'add disks that the policies can use, or cancel the drain; to continue with fewer peers: shoal policy set POLICY --replicas N, or delete an unused policy; to exchange a peer: shoal peer replace OLD NEW'
          : 'correct the rack and zone of the peers named above: shoal peer set PEER --domain rack=RACK,zone=ZONE',
    }))
}
