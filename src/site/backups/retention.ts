// Decides which backups of one volume a schedule keeps. It never reads the present time: it counts the
// periods that have a backup, so neither a pause nor a wrong clock makes a backup expire.
import type { BackupSchedule } from '../../data/state.ts'
import type { Entry } from './catalog.ts'
import { type Position, timeIn } from './layout.ts'

/** The rules by which a backup is kept. A `base` is one that a kept backup builds on. */
export const keepReasons = ['pinned', 'recent', 'tier', 'minimum', 'base'] as const

/** One of `keepReasons`. */
export type KeepReason = (typeof keepReasons)[number]

/** The part of a schedule that selects the backups to keep. */
export type RetentionRules = Pick<BackupSchedule, 'every_ms' | 'keep_ms' | 'tiers' | 'keep_min'>

/** The number of intact backups that is kept, unless the schedule names another. */
export const defaultKeepMin = 3

/** Returns the backups that are kept, each with its first reason. `all` are oldest first. */
export function keptBackups(all: readonly Entry[], rules: RetentionRules): Map<Entry, KeepReason> {
  const intact = all.filter(one => one.isIntact)
  // A damaged backup never displaces an intact one, but what is left of it is kept for the usual time.
  const byRule = (select: (entries: readonly Entry[]) => Entry[]) => [all, intact].flatMap(select)
  const selected: [KeepReason, Entry[]][] = [
    ['pinned', all.filter(one => one.isPinned)],
    ['recent', byRule(entries => recent(entries, rules))],
    ['tier', byRule(entries => firstOfTiers(entries, rules))],
    ['minimum', intact.slice(-(rules.keep_min ?? defaultKeepMin))],
  ]
  const kept = new Map<Entry, KeepReason>()
  for (const [reason, entries] of selected)
    for (const entry of entries) if (!kept.has(entry)) kept.set(entry, reason)
  const neededChains = new Set<string>()
  for (const entry of all.toReversed()) {
    if (kept.has(entry)) neededChains.add(entry.chain)
    else if (neededChains.has(entry.chain)) kept.set(entry, 'base')
  }
  return kept
}

/**
 * Returns the position in each of `chains` from which its backups are deleted. A chain that has no backup
 * in `all` is an abandoned attempt, and is deleted whole.
 */
export function expiredPositions(
  volume: string,
  chains: readonly string[],
  all: readonly Entry[],
  rules: RetentionRules,
): Position[] {
  const kept = keptBackups(all, rules)
  return chains.flatMap(chain => {
    const members = all.filter(one => one.chain === chain)
    const sequence = (members.findLast(one => kept.has(one))?.sequence ?? -1) + 1
    const hasExpired = sequence === 0 || members.some(one => one.sequence >= sequence)
    return hasExpired ? [{ volume, chain, sequence }] : []
  })
}

/** The newest period is not counted, because it has only just begun. */
function recent(entries: readonly Entry[], { every_ms, keep_ms }: RetentionRules): Entry[] {
  return periodsOf(entries, every_ms)
    .slice(-Math.ceil(keep_ms / every_ms) - 1)
    .flat()
}

function firstOfTiers(entries: readonly Entry[], { tiers }: RetentionRules): Entry[] {
  return (tiers ?? []).flatMap(([periodMs, count]) =>
    periodsOf(entries, periodMs)
      .slice(-count)
      .map(period => period[0]!),
  )
}

/** Groups consecutive backups by period. After a correction of the clock, a period can occur twice. */
function periodsOf(entries: readonly Entry[], periodMs: number): Entry[][] {
  const periodOf = (entry: Entry) => Math.floor(timeIn(entry.snapshot) / periodMs)
  const periods: Entry[][] = []
  for (const entry of entries) {
    const last = periods.at(-1)
    if (last && periodOf(last[0]!) === periodOf(entry)) last.push(entry)
    else periods.push([entry])
  }
  return periods
}
