// Decides which backups of one volume a schedule keeps. It never reads the present time: it counts the
// periods that have a backup, so neither a pause nor a wrong clock makes a backup expire.

import { isDeepStrictEqual } from 'node:util'
import { mutant } from '../../common/mutants.ts'
import type { Tier } from '../../common/retention.ts'
import type { BackupSchedule } from '../../data/state.ts'
import type { NamedSchedule } from '../schedule-rules/records.ts'
import { type Entry, isConfirmed } from './catalog.ts'
import { type Position, type RetentionRules, timeIn } from './layout.ts'

export type { RetentionRules }

/**
 * The rules by which a backup is kept. `other` is the retention of another schedule, which may have ended.
 * A `base` is one that a kept backup builds on.
 */
export const keepReasons = ['pinned', 'recent', 'tier', 'minimum', 'other', 'base'] as const

/** One of `keepReasons`. */
export type KeepReason = (typeof keepReasons)[number]

/** The number of intact backups that is kept, unless the schedule names another. */
export const defaultKeepMin = 3

const fullEveryMsMax = 30 * 86_400_000

/** Returns the default age at which a new chain starts: the longest retention, but at most 30 days. */
export function defaultFullEveryMs({ keep_ms, tiers }: RetentionRules): number {
  const spansMs = (tiers ?? []).map(([periodMs, count]) => periodMs * count)
  return Math.min(Math.max(keep_ms, ...spansMs), fullEveryMsMax)
}

/** Returns what a named schedule means for the job of each of its volumes. */
export function jobScheduleOf({ keep, ...named }: NamedSchedule): BackupSchedule & RetentionRules {
  const rules: RetentionRules = {
    name: named.name,
    every_ms: named.every_ms,
    keep_ms: keep[0]!.period_ms * keep[0]!.count,
    tiers: keep.slice(1).map(one => [one.period_ms, one.count]),
    keep_min: named.keep_min,
  }
  const full_every_ms = named.full_every_ms ?? defaultFullEveryMs(rules)
  return { ...rules, full_every_ms, limit: named.limit }
}

/** Returns a retention as tiers, of which the first keeps everything. */
export function tiersOf({ every_ms, keep_ms, tiers }: RetentionRules): Tier[] {
  const further = (tiers ?? []).map(([period_ms, count]) => ({ period_ms, count }))
  return [{ period_ms: every_ms, count: Math.ceil(keep_ms / every_ms) }, ...further]
}

/** Returns what a manifest records of the schedules under which its backup is taken. */
export function recordedRules(schedules: readonly RetentionRules[]): RetentionRules[] {
  return schedules.map(({ name, every_ms, keep_ms, tiers }) => ({
    ...(name !== undefined && { name }),
    every_ms,
    keep_ms,
    tiers: tiers ?? [],
  }))
}

/** Returns the backups that any of the schedules keeps, each with its first reason. `all` are oldest first. */
export function keptBackups(
  all: readonly Entry[],
  schedules: readonly RetentionRules[],
): Map<Entry, KeepReason> {
  if (mutant('RetentionByAge')) all = all.filter(one => ageMs(one, all) < schedules[0]!.keep_ms)
  const views = viewsOf(all)
  const byRule = (select: (entries: readonly Entry[], rules: RetentionRules) => Entry[]) =>
    schedules.flatMap(rules => views.flatMap(entries => select(entries, rules)))
  const newest = (rules: RetentionRules) =>
    views.slice(1).flatMap(entries => entries.slice(-(rules.keep_min ?? defaultKeepMin)))
  const selected: [KeepReason, Entry[]][] = [
    ['pinned', all.filter(one => one.isPinned)],
    ['recent', byRule(recent)],
    ['tier', byRule(firstOfTiers)],
    ['minimum', schedules.flatMap(newest)],
    ['other', endedSchedules(all, schedules).flatMap(ended => keptByEnded(all, ended))],
    // Its manifest is withheld or disputed, so nothing is known about it.
    ['other', all.filter(one => !one.manifest && one.versions.length > 0)],
  ]
  if (mutant('PinIgnored')) selected.shift()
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
 * Returns the series to each of which the rules apply, starting with `all`. A damaged backup never displaces
 * an intact one, but what is left of it is kept for the usual time. The last two ignore damage, which an
 * intruder can feign, and lack the backups that an intruder can forge.
 */
function viewsOf(all: readonly Entry[]): (readonly Entry[])[] {
  const tests = [(one: Entry) => one.isIntact, isConfirmed, (one: Entry) => one.isSigned]
  return [all, ...tests.map(test => all.filter(test))]
}

/**
 * Returns the position in each of `chains` from which its backups are deleted. A chain that has no backup
 * in `all` is an abandoned attempt, and is deleted whole.
 */
export function expiredPositions(
  volume: string,
  chains: readonly string[],
  all: readonly Entry[],
  schedules: readonly RetentionRules[],
): Position[] {
  const kept = keptBackups(all, schedules)
  return chains.flatMap(chain => {
    const members = all.filter(one => one.chain === chain)
    if (mutant('ChainExpiresWithFull'))
      members.splice(kept.get(members[0]!) === 'base' ? 0 : Infinity)
    const sequence = (members.findLast(one => kept.has(one))?.sequence ?? -1) + 1
    const hasExpired = sequence === 0 || members.some(one => one.sequence >= sequence)
    return hasExpired ? [{ volume, chain, sequence }] : []
  })
}

/** A schedule that no longer covers the volume, and the index of the last backup that records it. */
interface Ended {
  rules: RetentionRules
  last: number
}

/** Without any schedule nothing expires, and no lock is extended. */
function endedSchedules(all: readonly Entry[], schedules: readonly RetentionRules[]): Ended[] {
  if (schedules.length === 0) return []
  const byName = new Map<string, Ended>()
  // The rules in an unconfirmed manifest count too, but they replace no others.
  const keyOf = (one: Entry, { name = '' }: RetentionRules) => `${one.doubt}/${name}`
  for (const [last, one] of all.entries())
    for (const rules of one.manifest?.retention ?? [])
      byName.set(keyOf(one, rules), { rules, last })
  return [...byName.values()].filter(({ rules }) => schedules.every(one => one.name !== rules.name))
}

/**
 * Returns the backups that a schedule kept at its end, and that are not yet older than its retention
 * (decision 0094). Periods cannot be counted here, because the other schedules may keep none of the later
 * ones. The age refers to the oldest of the few newest backups, so one wrong time deletes nothing.
 */
function keptByEnded(all: readonly Entry[], { rules, last }: Ended): Entry[] {
  const newest = viewsOf(all)
    .slice(1)
    .flatMap(entries => entries.slice(-defaultKeepMin))
  const referenceMs = Math.min(...[...newest, all.at(-1)!].map(one => timeIn(one.snapshot)))
  const within = (spanMs: number) => (one: Entry) => referenceMs - timeIn(one.snapshot) <= spanMs
  const earlier = all.slice(0, last + 1)
  const selected = new Set(
    viewsOf(earlier).flatMap(entries => [
      ...recent(entries, rules).filter(within(rules.keep_ms)),
      ...(rules.tiers ?? []).flatMap(tier =>
        firstOfTiers(entries, { ...rules, tiers: [tier] }).filter(within(tier[0] * tier[1])),
      ),
    ]),
  )
  const kept = earlier.filter(one => selected.has(one))
  if (kept.length === 0) return []
  // The rules must stay on record for as long as they keep a backup.
  const isRecorded = kept.at(-1)!.manifest?.retention?.some(one => isDeepStrictEqual(one, rules))
  return isRecorded ? kept : [...kept, all[last]!]
}

/** Only a mutant judges a backup by its age. */
function ageMs({ snapshot }: Entry, all: readonly Entry[]): number {
  return timeIn(all.at(-1)!.snapshot) - timeIn(snapshot)
}

/** The newest period is not counted, because it has only just begun. */
function recent(entries: readonly Entry[], { every_ms, keep_ms }: RetentionRules): Entry[] {
  return periodsOf(entries, every_ms)
    .slice(-Math.ceil(keep_ms / every_ms) - 1)
    .flat()
}

/** A backup of the volume alone must not displace that of its group, which the other members keep. */
function firstOfTiers(entries: readonly Entry[], { tiers }: RetentionRules): Entry[] {
  return (tiers ?? []).flatMap(([periodMs, count]) =>
    periodsOf(entries, periodMs)
      .slice(-count)
      .flatMap(period => [period[0]!, period.find(one => one.manifest?.group_size) ?? period[0]!]),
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
