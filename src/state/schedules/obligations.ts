// What the cluster owes each volume (docs/internals/backups.md). A schedule only says what happens now. The
// terms that it has given a volume are stored, and outlive a change of labels, names or schedules. These are
// pure functions; `Obligations` stores their results.
import { type Timing, timingInUtc } from '../../common/calendar.ts'
import { invariant } from '../../common/invariant.ts'
import { mutant } from '../../common/mutants.ts'
import { defaultKeepMin, keepsLess, spanMsOf, type Tier } from '../../common/retention.ts'
import { Collection } from '../../data/documents.ts'
import {
  type BackupTargetRecord,
  type ClusterState,
  isActive,
  type MirrorRecord,
  type VolumeRecord,
} from '../../data/state.ts'
import { lineageOf } from '../documents/backup-records.ts'
import { formerNames } from '../documents/former-names.ts'
import { volumeWithId } from '../lookups.ts'
import { backupJobId, endpointOf, urlOf } from '../sites.ts'
import {
  concernedVolumes,
  type NamedSchedule,
  protectableVolumes,
  recordedName,
  schedulesOf,
  snapshotsBy,
} from './records.ts'
import { volumesWithOldSchedules } from './upgrade.ts'

/**
 * The delay before a shorter retention or lock takes effect, so that an operator can react to its
 * alert.
 */
export const shorteningDelayMs = 7 * 86_400_000
/** The most names that an obligation records, so that it fits into a document. The oldest stay. */
const namesMax = 256
/**
 * The most earlier terms that an obligation holds, so that it fits into a document. The oldest
 * stay.
 */
const heldTermsMax = 32

/**
 * One protection that a volume is expected to have: a snapshot, backup or mirror point at each
 * interval, with a retention and a lock. Times are in ms of cluster time.
 */
export interface Term extends Timing {
  /**
   * - `current`: a schedule provides it.
   * - `lost`: no schedule takes such copies that often. It stays until an admin releases it.
   * - `shortened`: the schedule now keeps or locks copies for less time, or an admin has released
   *   the term. The term's retention and lock stay in force until `until_ms`.
   * - `deleted`: its volume is gone, and its backups stay locked until `until_ms`.
   */
  state: 'current' | 'lost' | 'shortened' | 'deleted'
  /** The name of its schedule or mirror, or null for one of the volume's own. */
  schedule: string | null
  /**
   * The backup target to which the copies go, or null for snapshots. For a mirror it is
   * `cluster NAME`, which no backup target can be called.
   */
  target: string | null
  /** The side of a mirror. A `sender` owes the interval, and a `receiver` the retention. */
  side?: 'sender' | 'receiver'
  keep: Tier[]
  keep_min: number | null
  /** The lock of each snapshot, or that of the target. */
  lock_ms: number | null
  /** The address of a target with a lock. */
  url?: string
  /**
   * The server of the target, unless that is Amazon's. The locks on an earlier server are no longer
   * extended.
   */
  endpoint?: string
  /** Since when a current term has had no copy. */
  pending_ms?: number
  until_ms?: number
  is_released?: true
}

/**
 * The protections (terms) that one volume is expected to have. The record outlives the volume while
 * its backups have to stay locked.
 */
export interface Obligation {
  /** The names under which it may have backups. The last is its latest. */
  names: string[]
  lineage: string
  /**
   * The number of corrections of the cluster time when this record was written. After another one,
   * the times of its terms start again.
   */
  steps: number
  terms: Term[]
  /** The IDs of the volumes that have taken over one of its names, and with it its terms. */
  heirs?: number[]
}

/** The snapshots, backups and mirrors that each volume is owed. The key is the volume's ID. */
export const obligations = new Collection<Obligation>('obligation')

/** Returns the obligations by volume ID, as they are at `nowMs`. The stored ones follow within seconds. */
export function obligationsAt(state: ClusterState, nowMs: number): Map<number, Obligation> {
  const stored = [...obligations.all(state)].map(([id, one]) => [Number(id), one] as const)
  const all = new Map(stored.map(([id, one]) => [id, afterSteps(state, one)]))
  const holders = Map.groupBy(
    stored.flatMap(([id, { names }]) => names.map(name => ({ id, name }))),
    one => one.name,
  )
  const concerned = concernedVolumes(state, new Set([...all.keys(), ...holders.keys()]))
  const volumes = new Map(concerned.map(one => [one.id, one]))
  const time = { nowMs, mayExpire: state.clock.suspended_ms === null }
  const protectable = new Set(protectableVolumes(state, concerned))
  for (const volume of volumesWithOldSchedules(state)) protectable.delete(volume)
  const termsOf = currentTermsIn(state, nowMs)
  for (const [id, one] of all) {
    const volume = volumes.get(id)
    if (!volume || !protectable.has(volume))
      all.set(id, { ...one, terms: restingTerms(one.terms, volume !== undefined, time) })
  }
  for (const mirror of state.sites.mirrors.filter(one => one.state.role === 'secondary')) {
    for (const id of mirror.volumes) {
      const terms = receiverTerms(all.get(id)?.terms ?? [], mirror, time)
      all.set(id, obligationOf(state, volumes.get(id)!, all.get(id), terms))
    }
  }
  for (const volume of protectable) {
    const old = all.get(volume.id)
    const lineage = lineageOf(state, volume.id)
    const earlier = [...(old?.terms ?? [])]
    for (const { id } of holders.get(volume.name) ?? []) {
      const other = all.get(id)!
      const owner = volumes.get(id)
      // The name of a deleted volume may be reused for anything, unless it was restored from its backups.
      const isSuccessor = (owner && isActive(owner)) || other.lineage === lineage
      if (id === volume.id || !isSuccessor || other.heirs?.includes(volume.id)) continue
      earlier.push(...other.terms.filter(one => !one.is_released))
      all.set(id, { ...other, heirs: [...(other.heirs ?? []), volume.id].slice(-namesMax) })
    }
    // A promoted side owes the interval at which it has received.
    const owed = earlier.map((one): Term => (one.side ? { ...one, side: 'sender', keep: [] } : one))
    const terms = nextTerms(owed, termsOf(volume, old?.terms ?? []), time)
    all.set(volume.id, obligationOf(state, volume, old, terms))
  }
  return new Map([...all].filter(([, one]) => one.terms.length > 0))
}

function obligationOf(
  state: ClusterState,
  { id, name }: VolumeRecord,
  old: Obligation | undefined,
  terms: Term[],
): Obligation {
  const isOpenEnded = ({ state }: Term) => state === 'current' || state === 'lost'
  const mayLapse = terms.some(one => isOpenEnded(one) && one.until_ms !== undefined)
  invariant(!mayLapse, 'a current or lost term never ends by itself')
  const names = [...formerNamesOf(state, id, name), name]
  return { ...old, names, lineage: lineageOf(state, id), steps: state.clock.steps, terms }
}

/** Returns the names other than `name` under which the volume with this ID may have backups. */
export function formerNamesOf(state: ClusterState, id: number, name: string): string[] {
  if (mutant('FormerNamesForgotten')) return []
  const owed = obligations.get(state, String(id))?.names ?? []
  const all = new Set([...owed, ...(formerNames.get(state, String(id)) ?? [])])
  return [...all].filter(one => one !== name).slice(0, namesMax)
}

/** Returns the stored terms of a volume for its backups in a target. They apply beside its schedules. */
export function backupTerms(state: ClusterState, volume: number, target: string): Term[] {
  return obligations.get(state, String(volume))?.terms.filter(one => one.target === target) ?? []
}

/** Returns the stored terms that a schedule of snapshots has given these volumes. They apply beside it. */
export function snapshotTerms(
  state: ClusterState,
  schedule: Pick<Term, 'schedule' | 'every_ms'>,
  volumes: readonly VolumeRecord[],
): Term[] {
  const all = volumes.flatMap(({ id }) => obligations.get(state, String(id))?.terms ?? [])
  return all.filter(one => one.target === null && isSameSchedule(one, schedule))
}

/** Returns the terms that keep the points of a secondary: its present one, and the stored ones. */
export function pointTerms(state: ClusterState, mirror: MirrorRecord): Term[] {
  if (mirror.state.role !== 'secondary') return []
  const stored = mirror.volumes.flatMap(id => obligations.get(state, String(id))?.terms ?? [])
  const all = [mirrorTerm(mirror), ...stored.filter(one => one.side === 'receiver')]
  return [...new Map(all.map(one => [JSON.stringify(one), one])).values()]
}

/** Returns for how long a target locks its backups: as it says, or longer while that is owed. */
export function lockInForceMs(state: ClusterState, target: BackupTargetRecord): number | null {
  if (typeof target.as_of_ms === 'number') return null
  const url = urlOf(target.place)
  const terms = [...obligations.all(state).values()].flatMap(one => one.terms)
  const owed = terms.filter(one => one.target === target.name && one.url === url)
  return owed.reduce((max, one) => Math.max(max, one.lock_ms!), target.lock_ms ?? 0) || null
}

/**
 * Returns what is left of a term that an admin gives up. An admin could as well delete copies without a lock,
 * so only a term with a lock waits for the delay.
 */
export function released(term: Term, nowMs: number): Term | null {
  if (term.lock_ms === null) return null
  const until_ms = Math.min(term.until_ms ?? Infinity, nowMs + shorteningDelayMs)
  return { ...term, state: 'shortened', until_ms, is_released: true }
}

/** Returns the name of an obligation's volume. A deleted one is `NAME~ID`, as in the recycle bin. */
export function volumeNameOf(state: ClusterState, id: number, { names }: Obligation): string {
  const volume = volumeWithId(state, id)
  return volume && isActive(volume) ? volume.name : `${names.at(-1)}~${id}`
}

/** Describes the copies of a term, as in `backups to offsite`. */
export function copiesOf({ target, side }: Term): string {
  if (side) return `recovery points ${side === 'sender' ? 'to' : 'from'} ${target}`
  return target === null ? 'snapshots' : `backups to ${target}`
}

interface Time {
  nowMs: number
  mayExpire: boolean
}

function afterSteps({ clock: { steps } }: ClusterState, obligation: Obligation): Obligation {
  if (obligation.steps === steps) return obligation
  const terms = obligation.terms.map(({ pending_ms: _, until_ms: __, ...term }) => term)
  return { ...obligation, steps, terms }
}

/**
 * Returns a function that lists the terms which its schedules and its mirror give a volume, whose
 * terms were `old`.
 */
function currentTermsIn(state: ClusterState, nowMs: number) {
  const backedUp = new Set(state.sites.backups.filter(job => job.base).map(backupJobId))
  const hasCopy = (schedule: NamedSchedule, volume: VolumeRecord) =>
    schedule.target === null
      ? snapshotsBy(schedule, volume).some(one => one.state === 'sealed')
      : backedUp.has(backupJobId({ volume: volume.id, target: schedule.target }))
  const mirrors = new Map(state.sites.mirrors.flatMap(one => one.volumes.map(id => [id, one])))
  const scheduled = (volume: VolumeRecord, old: readonly Term[]): Term[] =>
    schedulesOf(state, volume).map(one => {
      const { target, every_ms, at, time_zone, keep, keep_min } = one
      const term: Term = {
        ...{ state: 'current', schedule: recordedName(one), target },
        ...{ every_ms, at, time_zone, keep, keep_min },
        ...lockOfTarget(state, target, one.lock_ms),
      }
      if (hasCopy(one, volume)) return term
      const waiting = old.find(other => other.target === target && other.pending_ms !== undefined)
      return { ...term, pending_ms: waiting?.pending_ms ?? nowMs }
    })
  return (volume: VolumeRecord, old: readonly Term[]): Term[] => {
    const mirror = mirrors.get(volume.id)
    return [...scheduled(volume, old), ...(mirror ? [mirrorTerm(mirror)] : [])]
  }
}

/** Returns the fields of a term that describe the lock of its target, or else the lock `otherwise`. */
export function lockOfTarget(
  state: ClusterState,
  target: string | null,
  otherwise: number | null = null,
): Pick<Term, 'lock_ms' | 'url' | 'endpoint'> {
  const record = state.sites.targets.find(({ name }) => name === target)
  if (!record?.lock_ms) return { lock_ms: otherwise }
  const endpoint = endpointOf(record.place)
  return { lock_ms: record.lock_ms, url: urlOf(record.place), ...(endpoint && { endpoint }) }
}

function mirrorTerm({ name, partner_name, settings, state }: MirrorRecord): Term {
  const side = state.role === 'secondary' ? 'receiver' : 'sender'
  const tiers = settings.keep.map(([period_ms, count]) => ({ period_ms, count }))
  return {
    ...{ state: 'current', schedule: name, target: `cluster ${partner_name}`, side },
    ...timingInUtc(settings.every_ms),
    ...{ keep: side === 'receiver' ? tiers : [], keep_min: null, lock_ms: null },
  }
}

/**
 * Returns the terms of a volume that receives a mirror. Only the mirror's term is updated, and the
 * others stay as they are until a promotion.
 */
function receiverTerms(earlier: readonly Term[], mirror: MirrorRecord, time: Time): Term[] {
  const own = earlier.filter(one => one.side === 'receiver')
  return [
    ...earlier.filter(one => !own.includes(one)),
    ...nextTerms(own, [mirrorTerm(mirror)], time),
  ]
}

/** Returns the current terms, and those of `earlier` that ask for more. */
function nextTerms(earlier: readonly Term[], current: readonly Term[], time: Time): Term[] {
  const held = new Map<string, Term>()
  for (const { state, pending_ms: _, until_ms, ...term } of earlier) {
    const others = current.filter(one => one.target === term.target)
    const isTaken = others.some(one => one.every_ms <= term.every_ms)
    const key = JSON.stringify(term)
    if (mutant(isTaken ? 'ShortensAtOnce' : 'LostTermsForgotten')) continue
    if (held.has(key) || (isTaken && isKept(term, others))) continue
    const isLost = !isTaken && !term.is_released && term.side !== 'receiver'
    if (isLost) held.set(key, { state: 'lost', ...term })
    else {
      const endMs = (state === 'shortened' && until_ms) || time.nowMs + shorteningDelayMs
      const next: Term = { state: 'shortened', ...term, until_ms: endMs }
      if (!hasEnded(next, time)) held.set(key, next)
    }
  }
  return [...[...held.values()].slice(0, heldTermsMax), ...current]
}

/** Returns whether `others` keep and lock the copies for at least as long as `term`. */
function isKept(term: Omit<Term, 'state'>, others: readonly Term[]): boolean {
  // Any schedule can keep a backup, but a snapshot depends on the one that has taken it.
  const same = others.filter(one => term.target === null && isSameSchedule(one, term))
  const keepers = same.length > 0 ? same : others
  const tiers = keepers.flatMap(one => one.keep)
  const keepMinOf = ({ keep_min }: Pick<Term, 'keep_min'>) => keep_min ?? defaultKeepMin
  const locksAsLong = (one: Term) =>
    (one.lock_ms ?? 0) >= term.lock_ms! && one.url === term.url && one.endpoint === term.endpoint
  return (
    !keepsLess(term.keep, tiers) &&
    keepers.some(one => keepMinOf(one) >= keepMinOf(term)) &&
    (term.lock_ms === null || keepers.some(locksAsLong))
  )
}

/**
 * Returns the terms of a volume that gets no copies now, because it is in the recycle bin, is being
 * written by a job, or no longer exists. Only the terms with locks outlive the volume.
 */
function restingTerms(terms: readonly Term[], exists: boolean, time: Time): Term[] {
  const next = terms.flatMap(({ pending_ms: _, ...term }): Term | [] => {
    if (!exists && term.url === undefined) return []
    if (term.state === 'shortened')
      return { ...term, until_ms: term.until_ms ?? time.nowMs + shorteningDelayMs }
    if (exists) return term
    const until_ms = term.until_ms ?? time.nowMs + spanMsOf(term.keep)
    return { ...term, state: 'deleted', until_ms }
  })
  return next.filter(one => !hasEnded(one, time))
}

function hasEnded({ until_ms = Infinity }: Term, { nowMs, mayExpire }: Time): boolean {
  return mayExpire && until_ms <= nowMs
}

/**
 * Returns whether two terms come from the same schedule. The own snapshot schedules of a volume
 * have no names, and are distinguished by their intervals.
 */
function isSameSchedule(one: Term, other: Pick<Term, 'schedule' | 'every_ms'>): boolean {
  const isNamed = one.schedule !== null
  return one.schedule === other.schedule && (isNamed || one.every_ms === other.every_ms)
}
