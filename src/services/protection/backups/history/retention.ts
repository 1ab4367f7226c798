// Decides which backups of one volume a schedule keeps, and when a chain ends. It never reads the present
// time: it counts the periods that have a backup, so neither a pause nor a wrong clock makes one expire.

import { isDeepStrictEqual } from 'node:util'
import { calendarPeriodAt, type Timing } from '../../../../common/calendar.ts'
import { invariant } from '../../../../common/invariant.ts'
import { mutant } from '../../../../common/mutants.ts'
import { defaultKeepMin, periodsKept, spanMsOf, tiersOf } from '../../../../common/retention.ts'
import type { BackupSchedule, ClusterState } from '../../../../data/state.ts'
import type { Term } from '../../../../state/schedules/obligations.ts'
import {
  type NamedSchedule,
  namedSchedules,
  recordedName,
} from '../../../../state/schedules/records.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import {
  type Manifest,
  type Position,
  type RetentionRules,
  timeIn,
  writerOf,
} from '../format/layout.ts'

export type { RetentionRules }

/**
 * The rules by which a backup is kept. `other` is the retention of another schedule, which may have ended.
 * A `manual` one is kept only because no schedule has taken it. A `base` is one that a kept backup builds on.
 */
export const keepReasons = [
  'pinned',
  'recent',
  'tier',
  'minimum',
  'other',
  'manual',
  'base',
] as const

/** One of `keepReasons`. */
export type KeepReason = (typeof keepReasons)[number]

const fullEveryMsMax = 365 * 86_400_000
/**
 * The most backups in one chain. It bounds the number of objects that a restore and each backup
 * have to list.
 */
const chainLengthMax = 1_000
/**
 * How many times as large as its full backup the increments of a chain may become, before a new
 * chain starts (docs/internals/backups.md).
 */
const growthMax = 2

/** A schedule as the job of one volume applies it. */
export type JobSchedule = BackupSchedule & RetentionRules

/** Returns the default age at which a new chain starts: the longest retention, but at most a year. */
export function defaultFullEveryMs(rules: RetentionRules): number {
  return Math.min(spanMsOf(tiersOf(rules)), fullEveryMsMax)
}

/** Returns what a schedule means for the job of each of its volumes. */
export function jobScheduleOf(named: NamedSchedule): JobSchedule {
  const rules = rulesOfTerm({ ...named, schedule: recordedName(named) }, named.group)
  const full_every_ms = named.full_every_ms ?? defaultFullEveryMs(rules)
  return { ...rules, full_every_ms, limit: named.limit }
}

/** Returns the retention that each term of an obligation asks for. */
export function rulesOfTerms(state: ClusterState, terms: readonly Term[]): RetentionRules[] {
  const isOfGroup = ({ schedule }: Term) =>
    namedSchedules(state).some(one => one.name === schedule && one.group)
  return terms.map(term => rulesOfTerm(term, isOfGroup(term)))
}

function rulesOfTerm(term: Omit<Term, 'state'>, isOfGroup: boolean): RetentionRules {
  const { schedule, every_ms, at, time_zone, keep, keep_min } = term
  return {
    ...(schedule !== null && { name: schedule }),
    every_ms,
    ...(at !== null && { at }),
    time_zone,
    keep_ms: keep[0]!.period_ms * keep[0]!.count,
    tiers: keep.slice(1).map(one => [one.period_ms, one.count]),
    keep_min,
    ...(isOfGroup && { group: true }),
  }
}

/** Returns what a manifest records of the schedules under which its backup is taken. */
export function recordedRules(schedules: readonly RetentionRules[]): RetentionRules[] {
  return schedules.map(
    ({ name, every_ms, at, time_zone = 'UTC', keep_ms, tiers, keep_min, group }) => ({
      ...(name !== undefined && { name }),
      every_ms,
      ...(at !== undefined && { at }),
      time_zone,
      keep_ms,
      tiers: tiers ?? [],
      ...(keep_min && { keep_min }),
      ...(group && { group }),
    }),
  )
}

/**
 * Returns whether a complete chain is small and young enough for one more backup. That is taken at the time
 * `nextMs`, and `gapMs` after the last one.
 */
export function mayGrow(
  chain: readonly Pick<Manifest, 'stored_bytes' | 'taken_at'>[],
  { nextMs, gapMs }: { nextMs: number; gapMs: number },
  schedules: readonly JobSchedule[],
): boolean {
  const [full, ...increments] = chain.map(one => ({ ...one, timeMs: Date.parse(one.taken_at) }))
  const bytesOf = (some: typeof increments) => some.reduce((sum, one) => sum + one.stored_bytes, 0)
  if (bytesOf(increments) > growthMax * full!.stored_bytes || chain.length >= chainLengthMax)
    return false
  // The intervals are added up, because the clock may have been set back between two backups.
  const intervals = increments.map((one, at) => one.timeMs - Date.parse(chain[at]!.taken_at))
  const ageMs = [...intervals, gapMs].reduce((sum, ms) => sum + Math.max(ms, 0), 0)
  return schedules.every(rules => {
    const [periodMs] = rules.tiers?.at(-1) ?? []
    if (ageMs >= rules.full_every_ms) return false
    if (periodMs === undefined) return true
    // The first backup of the last tier stays longest, and would keep the increments before it.
    const periodOf = (timeMs: number) => calendarPeriodAt(timingOf(rules), timeMs, periodMs)
    const last = periodOf((increments.at(-1) ?? full!).timeMs)
    const kept = increments.filter(one => periodOf(one.timeMs) === last)
    return periodOf(nextMs) === last || bytesOf(kept) <= full!.stored_bytes / 2
  })
}

/**
 * Returns the backups in a catalog that have left the retention which the newest manifest of their volume
 * records. They are stored while a kept backup builds on them, or until their locks end.
 */
export function expiredBackups(catalog: readonly Entry[]): Set<Entry> {
  const known = catalog.filter(one => one.manifest)
  const seriesOf = (one: Entry) => `${writerOf(one.chain)}/${one.volume}/${one.lineage}`
  // A restored volume takes over the series of its name, and a renamed one has several.
  const owners = new Map(known.filter(isConfirmed).map(one => [seriesOf(one), one.manifest!]))
  const histories = Map.groupBy(
    known.toSorted(byPosition),
    one => `${writerOf(one.chain)}/${owners.get(seriesOf(one))?.volume_id}`,
  )
  const hasCalendar = (one: Entry) => isConfirmed(one) && one.manifest!.retention?.[0]?.time_zone
  const expired = [...histories.values()].flatMap(history => {
    const earlier = history.slice(0, history.findLastIndex(hasCalendar) + 1)
    const kept = unexpiredBackups(earlier, earlier.at(-1)?.manifest?.retention ?? [])
    return earlier.filter(one => one.isIntact && (kept.get(one) ?? 'base') === 'base')
  })
  return new Set(expired.filter(isConfirmed))
}

/** Orders the backups of one volume, under whichever names they are filed. */
export function byPosition(one: Position, other: Position): number {
  if (one.chain === other.chain) return one.sequence - other.sequence
  return one.chain < other.chain ? -1 : 1
}

/**
 * Returns the backups that any of the schedules keeps, each with its first reason. `all` are oldest
 * first.
 */
export function keptBackups(
  all: readonly Entry[],
  schedules: readonly RetentionRules[],
): Map<Entry, KeepReason> {
  if (mutant('RetentionByAge')) all = all.filter(one => ageMs(one, all) < schedules[0]!.keep_ms)
  const views = viewsOf(all)
  const byRule = (select: (entries: readonly Entry[], rules: RetentionRules) => Entry[]) =>
    schedules.flatMap(rules =>
      withWholeGroups(views, rules).flatMap(entries => select(entries, rules)),
    )
  const newest = (rules: RetentionRules) =>
    withWholeGroups(views.slice(1), rules).flatMap(entries =>
      ofNewestSnapshots(entries, rules.keep_min ?? defaultKeepMin),
    )
  const selected: [KeepReason, Entry[]][] = [
    ['pinned', all.filter(one => one.isPinned)],
    ['recent', byRule(recent)],
    ['tier', byRule(firstOfTiers)],
    ['tier', byRule(firstOfEarlierTiers)],
    ['minimum', schedules.flatMap(newest)],
    ['minimum', all.filter(one => one.groupState === 'unfinished')],
    ['other', endedSchedules(all, schedules).flatMap(ended => keptByEnded(all, ended))],
    // Its manifest is withheld or disputed, so nothing is known about it.
    ['other', all.filter(one => !one.manifest && one.versions.length > 0)],
  ]
  if (mutant('PinIgnored')) selected.shift()
  const kept = new Map<Entry, KeepReason>()
  for (const [reason, entries] of selected)
    for (const entry of entries) if (!kept.has(entry)) kept.set(entry, reason)
  return withBases(all, kept)
}

/**
 * Returns the backups that do not expire: those of `keptBackups`, and those that were taken by hand. Locks
 * follow only the former, because the operator could never delete a backup whose lock is always extended.
 */
export function unexpiredBackups(
  all: readonly Entry[],
  schedules: readonly RetentionRules[],
): Map<Entry, KeepReason> {
  const kept = keptBackups(all, schedules)
  if (mutant('ManualBackupExpires')) return kept
  for (const entry of all.filter(isManual))
    if ((kept.get(entry) ?? 'base') === 'base') kept.set(entry, 'manual')
  return withBases(all, kept)
}

/** Before release 3.0, a manifest shows that it was taken by hand only if its volume had no schedule. */
function isManual(entry: Entry): boolean {
  if (!entry.manifest || !isConfirmed(entry)) return false
  const { manual, volume_id, retention } = entry.manifest
  // Release 1.0 has recorded neither the volume's ID nor its schedule.
  return manual ?? (volume_id !== undefined && retention === undefined)
}

/** Adds the backups to `kept` on which its members build, and returns it. */
function withBases(all: readonly Entry[], kept: Map<Entry, KeepReason>): Map<Entry, KeepReason> {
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
 * For the rules of a group, adds the whole groups of each view as a further series. So no other backup
 * displaces a whole group, and all members keep the same ones, however long one of them fails.
 */
function withWholeGroups(views: (readonly Entry[])[], rules: RetentionRules): (readonly Entry[])[] {
  if (!rules.group) return views
  return [...views, ...views.map(entries => entries.filter(one => one.groupState === 'whole'))]
}

/**
 * Returns the position in each of `chains` from which its backups are deleted. A chain that has no backup
 * in `all` is an abandoned attempt under the name `volume`, and is deleted whole.
 */
export function expiredPositions(
  volume: string,
  chains: readonly string[],
  all: readonly Entry[],
  schedules: readonly RetentionRules[],
): Position[] {
  invariant(schedules.length > 0, 'no backup expires without a retention')
  const isOrdered = all.slice(1).every((one, at) => byPosition(all[at]!, one) <= 0)
  invariant(isOrdered, 'retention reads the backups of a volume in order')
  const kept = unexpiredBackups(all, schedules)
  return chains.flatMap(chain => {
    const members = all.filter(one => one.chain === chain)
    if (mutant('ChainExpiresWithFull'))
      members.splice(kept.get(members[0]!) === 'base' ? 0 : Infinity)
    const sequence = (members.findLast(one => kept.has(one))?.sequence ?? -1) + 1
    const hasExpired = sequence === 0 || members.some(one => one.sequence >= sequence)
    return hasExpired ? [{ volume: members[0]?.volume ?? volume, chain, sequence }] : []
  })
}

/** A schedule that no longer covers the volume, and the index of the last backup that records it. */
interface Ended {
  rules: RetentionRules
  last: number
}

/**
 * Returns the schedules that took some of these backups, and no longer exist. Without any current
 * schedule it returns none, because nothing expires then.
 */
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
 * (docs/internals/backups.md). Periods cannot be counted here, because the other schedules may keep none of
 * the later ones. The age refers to the oldest of the few newest backups, so one wrong time deletes nothing.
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

/**
 * Returns how much older a backup is than the newest. Only a mutant, which is a deliberate bug for
 * tests, judges a backup by its age.
 */
function ageMs({ snapshot }: Entry, all: readonly Entry[]): number {
  return timeIn(all.at(-1)!.snapshot) - timeIn(snapshot)
}

/**
 * Returns the backups of the newest `count` snapshots. A job that is repeated after a rename stores
 * its snapshot under both names, which counts once.
 */
function ofNewestSnapshots(entries: readonly Entry[], count: number): Entry[] {
  const snapshotOf = (one: Entry) => one.manifest?.identity ?? one
  const newest = new Set([...new Set(entries.map(snapshotOf).reverse())].slice(0, count))
  return entries.filter(one => newest.has(snapshotOf(one)))
}

/**
 * Returns the backups that the first duration of `--keep` keeps. It considers both the time in a
 * backup's name and that of its snapshot, which after an outage can be in a later period.
 */
function recent(entries: readonly Entry[], rules: RetentionRules): Entry[] {
  const takenMs = (one: Entry) => Date.parse(one.manifest?.taken_at ?? '') || timeOf(one)
  return [timeOf, takenMs].flatMap(time =>
    periodsKept(entries, time, timingOf(rules), tiersOf(rules)[0]!).flat(),
  )
}

/**
 * Returns the backups that the further durations of `--keep` keep: the first of each period.
 * Neither a backup of the volume alone nor a group that lacks a member may displace the first whole
 * group of a period, which the other members keep.
 */
function firstOfTiers(entries: readonly Entry[], rules: RetentionRules): Entry[] {
  return tiersOf(rules)
    .slice(1)
    .flatMap(tier => periodsKept(entries, timeOf, timingOf(rules), tier))
    .flatMap(period => [
      period[0]!,
      period.find(one => one.manifest?.group_size) ?? period[0]!,
      period.find(one => one.groupState === 'whole') ?? period[0]!,
    ])
}

/**
 * Returns the backups that were the first of their period under an earlier time of day or time zone
 * of the schedule. Such a change moves the periods, and must not make those backups expire.
 */
function firstOfEarlierTiers(entries: readonly Entry[], rules: RetentionRules): Entry[] {
  const recordOf = ({ manifest }: Entry) =>
    manifest?.retention?.findLast(one => one.name === rules.name && one.time_zone) ?? rules
  const keyOf = ({ at, time_zone = 'UTC' }: RetentionRules) => `${at} ${time_zone}`
  const byTiming = Map.groupBy(entries, one => keyOf(recordOf(one)))
  byTiming.delete(keyOf(rules))
  return [...byTiming.values()].flatMap(taken => {
    const { at, time_zone } = recordOf(taken[0]!)
    return firstOfTiers(entries, { ...rules, at, time_zone }).filter(one => taken.includes(one))
  })
}

function timeOf({ snapshot }: Entry): number {
  return timeIn(snapshot)
}

function timingOf({ every_ms, at, time_zone = 'UTC' }: RetentionRules): Timing {
  return { every_ms, at: at ?? null, time_zone }
}
