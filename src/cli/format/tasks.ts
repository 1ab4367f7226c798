// Formats background tasks and the limits of the rebalance for the `shoal task` commands.
import type { Reply } from '../../api/contract.ts'
import type { Column } from '../../common/text/table.ts'
import { formatSize } from '../../common/units.ts'
import { renderFields } from './output.ts'
import { formatEstimate } from './placement.ts'

type Task = Reply<'task.show'>
type Limits = Reply<'task.limits'>

/** The columns of `task list`. */
export const taskColumns: Column<Task>[] = [
  { header: 'id', value: row => row.id },
  { header: 'kind', value: row => row.kind },
  { header: 'state', value: row => row.state },
  { header: 'done', value: formatDone, align: 'right' },
  { header: 'eta', value: formatEta, align: 'right' },
  { header: 'message', value: row => row.message ?? '' },
]

/** Formats the output of `task show`. `limits` is null for tasks other than the rebalance. */
export function formatTask(task: Task, limits: Limits | null): string {
  const fields: [string, string][] = [
    ['id', task.id],
    ['kind', task.kind],
    ['state', task.state],
    ['done', `${formatDone(task)} of ${formatAmount(task.total, task.unit)}`],
    ['rate', task.rate === null ? '-' : `${formatAmount(task.rate, task.unit)}/s`],
    ['eta', formatEta(task)],
    ['message', task.message ?? '-'],
  ]
  if (task.task) fields.push(['part of', task.task])
  if (task.error?.why) fields.push(['why', task.error.why])
  if (task.error?.hint) fields.push(['next', task.error.hint])
  const { applied, unfinished } = task.result ?? {}
  if (Array.isArray(applied)) fields.push(['applied', applied.join(', ') || 'nothing'])
  if (unfinished) fields.push(['stopped within', String(unfinished)])
  for (const part of ['deleted', 'left']) {
    const names = task.result?.[part]
    if (Array.isArray(names))
      fields.push([part, formatNames(names, task.result?.[`${part}_count`])])
  }
  if (task.ended_at) fields.push(['ended', task.ended_at])
  if (limits) fields.push(['limits', formatLimits(limits)])
  return renderFields(fields)
}

/** Formats the concurrency and rate limits on one line, omitting rates that are unlimited. */
export function formatLimits(limits: Limits): string {
  const { per_disk, per_peer, total, disk_rate, peer_rate } = limits
  const counts = `${per_disk} replicas per disk, ${per_peer} per peer, ${total} in total`
  const rates = [formatRate('disk', disk_rate), formatRate('peer', peer_rate)].filter(
    one => one !== '',
  )
  return [counts, ...rates].join('; ')
}

/** Lists the first `names` of `count` objects. */
function formatNames(names: string[], count: unknown): string {
  const more = Number(count) - names.length
  return [...names, ...(more > 0 ? [`${more} more`] : [])].join(', ') || 'nothing'
}

function formatRate(level: string, rate: number): string {
  return rate === 0 ? '' : `${formatSize(rate)}/s per ${level}`
}

function formatDone(task: Task): string {
  return formatAmount(task.done, task.unit)
}

function formatEta(task: Task): string {
  return task.eta_seconds === null ? '-' : formatEstimate(task.eta_seconds)
}

function formatAmount(value: number, unit: string): string {
  if (unit === 'percent') return `${Math.round(value)} %`
  return unit === 'bytes' ? formatSize(Math.round(value)) : String(Math.round(value))
}
