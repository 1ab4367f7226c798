// Formats the cluster status for `shoal status` and `shoal demo up`.
import type { Reply } from '../../api/contract.ts'
import { briefOf, incidentsOf, worstFirst } from '../../common/incidents.ts'
import { describeRisks, describeSurvived } from '../../common/survival.ts'
import { formatSize } from '../../common/units.ts'
import { formatAvailable } from './capacity.ts'
import { renderFields } from './output.ts'
import { formatEstimate } from './placement.ts'
import { formatIoLine } from './stats.ts'

type Io = Parameters<typeof formatIoLine>[0]

type Status = Reply<'status.show'>

const labels = { ok: 'OK', warn: 'WARNING', error: 'ERROR' }
const othersShownMax = 4

/**
 * Formats the answer, and the worst incident with its next step. Other incidents have one line each. The
 * figures and notices are shown only while the cluster is healthy. The I/O line is omitted if `io` is null.
 */
export function formatStatus(status: Status, io: Io | null = null): string {
  const summary = status.summary
  const incidents = worstFirst(incidentsOf(status.reasons))
  if (status.health === 'ok') {
    const notes = incidents.flatMap(({ message, next }) => [`Note: ${message}`, `  next: ${next}`])
    const figures = isRestricted(status)
      ? []
      : [...figureFields(status, io), ...taskFields(status.tasks)]
    return [
      headline(status),
      summary.data,
      '',
      renderFields([...memberFields(status), ...figures]),
      ...notes,
    ].join('\n')
  }
  const others = incidents.filter(one => one.severity !== 'ok').slice(1)
  const hidden = others.length - othersShownMax
  // A rebuild has a task of its own, besides one for each PG that it copies.
  const [work] = taskFields(status.tasks.filter(task => task.kind !== 'scrub'))
  return [
    headline(status),
    summary.event,
    summary.data,
    `Next: ${summary.next}`,
    ...(work ? [`Running: ${work[1]}`] : []),
    ...others.slice(0, othersShownMax).map(one => `Also: ${briefOf(one).message}`),
    ...(hidden > 0 ? [`Also: ${hidden} more`] : []),
    'Details: shoal status --details',
  ].join('\n')
}

function headline(status: Status): string {
  return `${labels[status.health]}  ${status.summary.volumes}`
}

/**
 * Returns whether a status comes from a restricted client, which has no figures except those about
 * peers.
 */
function isRestricted({ reasons }: Status): boolean {
  return reasons.some(reason => reason.code === 'restricted_client')
}

function memberFields({ cluster, peers }: Status): [string, string][] {
  const notUp = peers.filter(peer => peer.state !== 'up')
  const up = `${peers.length - notUp.length} of ${peers.length} up`
  return [
    ['cluster', cluster.name],
    ['peers', [up, ...notUp.map(peer => `${peer.name} ${peer.state}`)].join('  ')],
  ]
}

function figureFields({ disks, capacity }: Status, io: Io | null): [string, string][] {
  const fields: [string, string][] = [
    ['disks', `${disks.in} of ${disks.total} in${disks.down > 0 ? `  ${disks.down} down` : ''}`],
    ['raw', `${formatSize(capacity.used)} of ${formatSize(capacity.total)} used`],
    ...availableFields(capacity.policies),
  ]
  return io ? [...fields, ['io', formatIoLine(io)]] : fields
}

/** Formats all figures and tasks, and then each incident with its codes, its consequences and its steps. */
export function formatStatusDetails(status: Status, io: Io | null = null): string {
  const { total, degraded, blocked } = status.volumes
  const figures: [string, string][] = [
    ...figureFields(status, io),
    ['volumes', `${total} total, ${degraded} degraded, ${blocked} blocked`],
    ...survivalFields(status.survival),
    ...taskFields(status.tasks),
  ]
  const fields = [...memberFields(status), ...(isRestricted(status) ? [] : figures)]
  const reasons = incidentsOf(status.reasons).flatMap(({ code, message, consequences, next }) => [
    `${code}: ${message}`,
    ...consequences.map(one => `  - ${one.code}: ${one.message}`),
    `  next: ${next}`,
  ])
  return [headline(status), '', renderFields(fields), ...reasons].join('\n')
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
    return ['task', `${task.kind}  ${percent} %${left}  ${task.message ?? task.id}`]
  })
  const hidden = running.length - shown.length
  return hidden > 0 ? [...shown, ['', `and ${hidden} more tasks`]] : shown
}
