// Formats a placement plan for --dry-run and `shoal placement plan`: how much data moves between
// which peers, how long that takes, how balanced the result is, and which failures it tolerates.
import type { Reply } from '../../api/contract.ts'
import { renderTable } from '../../common/text/table.ts'
import { formatTolerance } from '../../common/tolerance.ts'
import { formatSize } from '../../common/units.ts'
import type { CapacityOutput, Spread } from '../../placement/index.ts'
import { renderFields } from './output.ts'

/** Maximum number of peer pairs in the table of moves. `--json` lists all of them. */
const movesShownMax = 20

/** Formats the summary, the policies, the moves and the warnings of a plan. */
export function formatPlan(plan: CapacityOutput): string {
  const parts = [formatSummary(plan), formatPolicies(plan)]
  if (plan.moves.length > 0) parts.push(formatMoves(plan))
  return [...parts, ...formatWarnings(plan)].join('\n\n')
}

/** The outcome of a change of the cluster. */
export type Forecast = Reply<'placement.plan'>
type Effect = Forecast['effects'][number]

/** Formats the dry run of a change: its summary, each policy before and after, the moves and the remarks. */
export function formatForecast(plan: Forecast): string {
  const parts = [formatSummary(plan)]
  if (plan.effects.length > 0) parts.push(formatEffects(plan))
  if (plan.moves.length > 0) parts.push(formatMoves(plan))
  const risks = [
    ...(plan.wipes ?? []).map(one => `destroy the contents of ${one}`),
    ...plan.risks.map(risk => risk.message),
  ].map(action => `needs confirmation: this would ${action}`)
  const remarks = [...formatAutomatic(plan), ...formatWarnings(plan), ...risks]
  return [...parts, remarks.join('\n')].filter(Boolean).join('\n\n')
}

/** Returns the lines that follow a change: its automatic steps, its warnings, and the data that moves. */
export function formatConsequences(plan: Forecast): string[] {
  const lines = [...formatAutomatic(plan), ...formatWarnings(plan)]
  if (plan.moved === 0) return lines
  const amount = `${plan.moved} replicas (${formatSize(plan.moved_bytes)})`
  const time = formatEstimate(plan.seconds)
  return [
    ...lines,
    `${amount} will move, taking at least ${time}; to follow progress: shoal task list`,
  ]
}

/** Returns one `then:` line for each automatic consequence of a change. */
function formatAutomatic({ automatic = [] }: Partial<Forecast>): string[] {
  return automatic.map(sentence => `then: ${sentence}`)
}

/** Formats a table of the policies before and after a change. */
export function formatEffects({ effects, levels }: Pick<Forecast, 'effects' | 'levels'>): string {
  const change = (format: (side: Effect['before']) => string) => (row: Effect) => {
    const before = format(row.before)
    const after = format(row.after)
    return before === after ? after : `${before} -> ${after}`
  }
  return renderTable(effects, [
    { header: 'policy', value: row => row.policy },
    { header: 'replicas', value: change(side => String(side.members)) },
    { header: 'writes need', value: change(side => String(side.min_in_sync)) },
    { header: 'class', value: change(side => side.class ?? 'any') },
    {
      header: 'available',
      value: change(({ available }) => (available === null ? '-' : formatSize(available))),
    },
    { header: 'data survives', value: change(side => formatTolerance(side.tolerates, levels)) },
    {
      header: 'writes survive',
      value: change(side => formatTolerance(side.writes_tolerate, levels)),
    },
  ])
}

/** Returns one `warning:` line for each warning of a plan. */
export function formatWarnings(plan: Pick<CapacityOutput, 'warnings'>): string[] {
  return plan.warnings.map(one => `warning: ${one.subject}: ${one.message}`)
}

function formatSummary(plan: CapacityOutput): string {
  const fields: [string, string][] = [
    ['moves', `${plan.moved} replicas (lower bound: ${plan.lower_bound})`],
    ['data', formatSize(plan.moved_bytes)],
    ['time', formatEstimate(plan.seconds)],
    ['imbalance before', plan.spread_before === null ? '-' : formatImbalance(plan.spread_before)],
    ['imbalance after', formatImbalance(plan.spread)],
  ]
  return renderFields(fields)
}

/** Formats the largest deviation from the fair share at each level, in replicas. */
function formatImbalance(spread: Spread): string {
  const names = ['disk', 'peer', 'rack', 'zone'] as const
  return names.map(name => `${name} ${spread[name].toFixed(2)}`).join('  ')
}

function formatPolicies({ policies, levels }: CapacityOutput): string {
  return renderTable(policies, [
    { header: 'policy', value: row => String(row.name) },
    { header: 'pgs', value: row => String(row.pgs), align: 'right' },
    { header: 'replicas', value: row => String(row.members_per_pg), align: 'right' },
    { header: 'data survives', value: row => formatTolerance(row.tolerates, levels) },
  ])
}

function formatMoves(plan: CapacityOutput): string {
  const shown = plan.moves.slice(0, movesShownMax)
  const table = renderTable(shown, [
    { header: 'from peer', value: row => (row.from === null ? '(rebuilt)' : String(row.from)) },
    { header: 'to peer', value: row => String(row.to) },
    { header: 'replicas', value: row => String(row.members), align: 'right' },
  ])
  const hidden = plan.moves.length - shown.length
  return hidden > 0 ? `${table}\nand ${hidden} more peer pairs (use --json to list all)` : table
}

/** Formats a time estimate with at most two units: "2d 3h", "4h 10m", "25s". */
export function formatEstimate(seconds: number): string {
  const units: [string, number][] = [
    ['d', 86_400],
    ['h', 3_600],
    ['m', 60],
    ['s', 1],
  ]
  const first = units.findIndex(([, size]) => seconds >= size)
  if (first < 0) return '0s'
  let left = Math.ceil(seconds)
  const parts: string[] = []
  for (const [name, size] of units.slice(first, first + 2)) {
    const count = Math.floor(left / size)
    left -= count * size
    if (count > 0) parts.push(`${count}${name}`)
  }
  return parts.join(' ')
}
