// Formats the cluster status for `shoal status` and `shoal demo up`.
import type { Reply } from '../../api/contract.ts'
import { incidentsOf } from '../../common/incidents.ts'
import { describeRisks, describeSurvived } from '../../common/survival.ts'
import { formatSize } from '../../common/units.ts'
import { formatAvailable } from './capacity.ts'
import { renderFields } from './output.ts'
import { formatEstimate } from './placement.ts'
import { formatIoLine } from './stats.ts'

type Io = Parameters<typeof formatIoLine>[0]

/**
 * Formats the summary fields and active tasks, followed by each incident with its consequences and
 * its remedy. The I/O line is omitted if `io` is null.
 */
export function formatStatus(status: Reply<'status.show'>, io: Io | null = null): string {
  const { cluster, capacity, volumes, disks } = status
  const notUp = status.peers.filter(peer => peer.state !== 'up')
  const up = status.peers.length - notUp.length
  const fields: [string, string][] = [
    ['cluster', `${cluster.name}  ${status.health.toUpperCase()}`],
    [
      'peers',
      [
        `${up} of ${status.peers.length} up`,
        ...notUp.map(peer => `${peer.name} ${peer.state}`),
      ].join('  '),
    ],
    ['disks', `${disks.in} of ${disks.total} in${disks.down > 0 ? `  ${disks.down} down` : ''}`],
    ['raw', `${formatSize(capacity.used)} of ${formatSize(capacity.total)} used`],
    ...availableFields(capacity.policies),
    ['volumes', `${volumes.total} total, ${volumes.degraded} degraded, ${volumes.blocked} blocked`],
    ...survivalFields(status.survival),
  ]
  if (io) fields.push(['io', formatIoLine(io)])
  fields.push(...taskFields(status.tasks))
  const reasons = incidentsOf(status.reasons).flatMap(({ code, message, consequences, next }) => [
    `${code}: ${message}`,
    ...consequences.map(one => `  - ${one.code}: ${one.message}`),
    `  next: ${next}`,
  ])
  // A restricted client has no figures but those of its peers.
  const isRestricted = status.reasons.some(reason => reason.code === 'restricted_client')
  return [renderFields(isRestricted ? fields.slice(0, 2) : fields), ...reasons].join('\n')
}

function survivalFields(survival: Reply<'status.show'>['survival']): [string, string][] {
  if (!survival) return []
  const risks = survival.flatMap(describeRisks)
  return [
    ['survives', describeSurvived(survival)],
    ...risks.map((risk): [string, string] => ['at risk', risk]),
  ]
}

const policiesShownMax = 5
const tasksShownMax = 5

function availableFields(
  policies: Reply<'status.show'>['capacity']['policies'],
): [string, string][] {
  const shown = policies
    .slice(0, policiesShownMax)
    .map((policy): [string, string] => ['available', `${policy.name}: ${formatAvailable(policy)}`])
  const hidden = policies.length - shown.length
  return hidden > 0 ? [...shown, ['', `and ${hidden} more policies: shoal df`]] : shown
}

function taskFields(tasks: Reply<'status.show'>['tasks']): [string, string][] {
  // Blocked data movement has a health reason of its own, but a blocked sweep of a volume has none.
  const running = tasks.filter(
    task =>
      ['running', 'paused'].includes(task.state) ||
      ['merge', 'flatten', 'convert'].includes(task.kind),
  )
  const shown = running.slice(0, tasksShownMax).map((task): [string, string] => {
    const percent = task.total > 0 ? Math.floor((100 * task.done) / task.total) : 0
    const left = task.eta_seconds === null ? '' : `  ${formatEstimate(task.eta_seconds)} left`
    // A drain knows only what remains.
    const done = task.kind === 'drain' ? '' : `  ${percent} %`
    return ['task', `${task.kind}${done}${left}  ${task.message ?? task.id}`]
  })
  const hidden = running.length - shown.length
  return hidden > 0 ? [...shown, ['', `and ${hidden} more tasks`]] : shown
}
