// Formats the progress and results of `volume scrub` and `disk scrub`, and the lost ranges that
// `volume show --damage` lists.
import type { Reply } from '../../api/contract.ts'
import { formatInterval } from '../../common/duration.ts'
import { formatSize } from '../../common/units.ts'
import { formatEstimate } from './placement.ts'

type Scrub = Reply<'volume.scrub'>
type Check = Reply<'disk.check'>
type Result = NonNullable<Check['result']>

const blockBytes = 4096

/** Formats the state of a scrub, followed by one line per disk. */
export function formatScrub(scrub: Scrub): string {
  const lines = scrub.disks.map(one => {
    const text = one.result
      ? formatResult(one.result)
      : one.is_away
        ? 'offline'
        : formatRunning(one)
    return `disk ${one.disk} on ${one.peer}: ${text}`
  })
  const heading = scrub.is_done
    ? `scrub ${scrub.id} is complete`
    : `scrub ${scrub.id} is in progress`
  return [heading, ...lines].join('\n')
}

function formatRunning({ running }: Scrub['disks'][number]): string {
  if (!running) return 'in progress'
  const { done, total, eta_s } = running
  const left = eta_s === null ? '' : `, ${formatEstimate(eta_s)} left`
  return `in progress, ${formatSize(done)} of ${formatSize(total)} read${left}`
}

/**
 * Sums the progress of a scrub in bytes, ignoring offline disks that have no result. Returns null
 * until every online disk has reported.
 */
export function scrubProgress(scrub: Scrub): { done: number; total: number } | null {
  const sum = { done: 0, total: 0 }
  for (const { result, running, is_away } of scrub.disks) {
    if (is_away && !result) continue
    if (!result && !running) return null
    sum.done += result ? result.blocks * blockBytes : running!.done
    sum.total += result ? result.blocks * blockBytes : running!.total
  }
  return sum
}

/**
 * Names the offline disks that a scrub is waiting for, or returns an empty string. Only a disk's
 * own peer can scrub it, so the scrub resumes when the disk returns.
 */
export function formatWaitingDisks(scrub: Scrub): string {
  const offline = scrub.disks.filter(one => one.result === null && one.is_away)
  if (offline.length === 0) return ''
  return `waiting for ${offline.map(one => `disk ${one.disk} on ${one.peer}`).join(', ')} (offline)`
}

/** Formats the result of a disk check, or says where to find it if the check is still running. */
export function formatDiskCheck(disk: number, check: Check): string {
  if (check.result) return `disk ${disk}: ${formatResult(check.result)}`
  return `disk ${disk} is being checked; the result will appear in shoal event list`
}

/** Formats the lost byte ranges of a volume. `scrub` is its most recent scrub, if any. */
export function formatDamage(damage: Reply<'volume.damage'>, scrub: Scrub | null): string {
  const lines = damage.ranges.map(
    one =>
      `bytes ${one.offset}..${one.offset + one.length}: no good replica (${formatSize(one.length)})`,
  )
  for (const { offset, length } of damage.disputed)
    lines.push(`bytes ${offset}..${offset + length}: the replicas differ (${formatSize(length)})`)
  if (damage.unnamed_bytes > 0)
    lines.push(
      `one disk found ${formatSize(damage.unnamed_bytes)} more lost data than a scrub can list: ` +
        'overwrite the listed ranges and scrub again to see the rest',
    )
  const { ranges, bytes } = damage.abandoned
  for (const { offset, length } of ranges)
    lines.push(`bytes ${offset}..${offset + length}: given up (${formatSize(length)})`)
  if (bytes > 0)
    lines.push(`${formatSize(bytes)} were given up in all, and fail to read until overwritten`)
  // The cluster records a lost block under the volume that owns its layer.
  const hasFoundLosses = scrub?.is_done === true && totalOf(scrub, 'lost') > 0
  if (lines.length === 0 && hasFoundLosses)
    lines.push(
      'no damage is recorded for this volume itself: the blocks that its last scrub found lost have ' +
        'been rewritten, or belong to the snapshot from which it was cloned (see shoal status)',
    )
  if (lines.length === 0) lines.push('no known damage')
  return [...lines, formatLastScrub(scrub)].join('\n')
}

function formatLastScrub(scrub: Scrub | null): string {
  if (!scrub) return 'no scrub on record: shoal volume scrub VOLUME --wait verifies all replicas'
  const name = `scrub ${scrub.id}, started ${scrub.asked_at},`
  if (!scrub.is_done) return `${name} is not complete`
  const read = formatSize(totalOf(scrub, 'blocks') * blockBytes)
  const unrepaired = totalOf(scrub, 'lost') + totalOf(scrub, 'postponed')
  const found =
    unrepaired > 0 ? `, and could not repair ${formatSize(unrepaired * blockBytes)} of that` : ''
  return `${name} read ${read} of the replicas that were in sync${found}`
}

/** Adds up a count of blocks over all replicas. */
function totalOf(scrub: Scrub, count: 'blocks' | 'lost' | 'postponed'): number {
  return scrub.disks.reduce((sum, { result }) => sum + (result?.[count] ?? 0), 0)
}

function formatResult(result: Result): string {
  const parts = [`${result.blocks} blocks read, ${result.bad} corrupt`]
  if (result.bad > 0) parts.push(`${result.repaired} repaired`)
  if (result.lost > 0) parts.push(`${result.lost} lost: see shoal volume show VOLUME --damage`)
  if (result.postponed > 0) parts.push(`${result.postponed} to be retried`)
  if (result.metadata > 0) parts.push(`${result.metadata} metadata errors repaired`)
  return parts.join(', ')
}

/** Returns the fields that show the settings of background scrubs. */
export function scrubSettingFields(
  settings: Pick<Reply<'cluster.set'>, 'scrub_interval_ms' | 'scrub_window'>,
): [string, string][] {
  const { scrub_interval_ms: intervalMs, scrub_window: window } = settings
  return [
    ['scrub interval', intervalMs === null ? 'auto' : formatInterval(intervalMs)],
    ['scrub window', window ?? 'all day'],
  ]
}
