// Finds the backup that the operator means, as pure functions of a volume's catalog. What an intruder has
// added must neither pass for that backup nor hide it.

import { ShoalError } from '../../../../common/errors.ts'
import { displacedBackup } from '../../../../common/lineage.ts'
import { mutant } from '../../../../common/mutants.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import {
  type BackupId,
  clusterTag,
  fullName,
  hasSeveralWriters,
  idOf,
  timeIn,
  writerOf,
} from '../format/layout.ts'
import { originOfBackup } from './lineages.ts'

/** Selects the backups of a volume in a target, or one of them. */
export interface BackupSelector {
  target: string
  volume: string
  snapshot: string | null
  /** A time in ms since the Unix epoch. Backups that were taken later do not count. */
  at_ms?: number | undefined
  /** The prefix of the caller's token, which limits the choice to the backups of its project. */
  prefix?: string | null
}

/** The backups of one name, from the most to the least trusted. */
const ranks: ((one: Entry) => boolean)[] = [
  one => one.isSigned && isConfirmed(one),
  one => one.isSigned,
  isConfirmed,
  one => !one.isVoid,
]

/** Returns the backups that were taken at the time `atMs` or earlier; all, if that is undefined. */
export function takenBy(atMs: number | undefined, all: Entry[]): Entry[] {
  if (atMs === undefined) return all
  const takenMs = ({ manifest, snapshot }: Entry) =>
    manifest ? Date.parse(manifest.taken_at) : timeIn(snapshot)
  return all.filter(one => takenMs(one) <= atMs)
}

/**
 * Returns the named backup, or else the newest.
 * @throws ShoalError `not_found`; `conflict` if the choice is not certain.
 */
export function select(selector: BackupSelector, catalog: readonly Entry[]): Entry {
  const { target, volume, snapshot, at_ms } = selector
  const all = catalog.filter(one => !one.isVoid && (snapshot === null || one.snapshot === snapshot))
  if (all.length === 0) {
    const when = at_ms === undefined ? '' : ` from ${new Date(at_ms).toISOString()} or earlier`
    const message = `${target} has no backup of ${volume}${snapshot ? `@${snapshot}` : ''}${when}`
    throw new ShoalError('not_found', message, {
      next: `list the backups: shoal backup list ${target}`,
    })
  }
  if (mutant('NewestByTime')) all.sort((a, b) => timeIn(a.snapshot) - timeIn(b.snapshot))
  if (snapshot === null) {
    const newest = candidates(all).at(-1) ?? all.at(-1)!
    if (newest.doubt === null) return newest
    throw choiceError(selector, 'is unconfirmed', `${newest.snapshot} ${doubts[newest.doubt]}`)
  }
  const best = ranks.map(rank => all.filter(rank)).find(some => some.length > 0)!
  if (best.length === 1 || best[0]!.isSigned) return best[0]!
  throw new ShoalError('conflict', `several backups are named ${fullName(target, best[0]!)}`, {
    why: 'none of them is signed, and all but one are forged',
    next: `compare their chains with "shoal backup list ${target}/${volume} -o wide", and restore from a copy of the target without the others`,
  })
}

/**
 * Checks that the newest backup is certain. No sequence orders the backups of several clusters, because
 * each continues its own chain, so it must be this cluster's both by chain and by time. It must
 * also continue the history of its name: a new volume of that name may be empty.
 * @throws ShoalError `conflict`.
 */
export function refuseUncertainNewest(
  selector: BackupSelector,
  catalog: readonly Entry[],
  clusterId: string,
): void {
  const all = candidates(catalog)
  const byTime = all.toSorted((one, other) => timeIn(one.snapshot) - timeIn(other.snapshot))
  const isOwn = (ids: Entry[]) => ids.at(-1)!.chain.includes(clusterTag(clusterId))
  if (hasSeveralWriters(all) && !(isOwn(all) && isOwn(byTime))) {
    const why = 'several clusters have backed up a volume of this name'
    throw choiceError(selector, 'is from another cluster', why)
  }
  if (mutant('NewestOfAnyVolume')) return
  const displaced = displacedIn(catalog)
  if (!displaced) return
  const why = `the last backup of the earlier volume is ${fullName(selector.target, displaced)}`
  throw choiceError(selector, 'is of a new volume of that name', why)
}

/** Returns the last backup of an earlier volume if the newest of `catalog` would displace it. */
export function displacedIn(catalog: readonly Entry[]): BackupId | undefined {
  // A backup that may be forged must not take the name over.
  const confirmed = catalog.filter(isConfirmed)
  return displacedBackup(confirmed.map(one => ({ ...originOfBackup(one), ...idOf(one) })))
}

/**
 * Returns whether the volume of the newest backup in `catalog` has later ones among `former`, which are
 * under its other names. That happens when it gets an earlier name back.
 */
export function continuesIn(catalog: readonly Entry[], former: readonly Entry[]): boolean {
  const last = catalog.findLast(isConfirmed)
  const other = former.findLast(isConfirmed)
  if (!last || !other || displacedIn(catalog)) return false
  const volumeOf = (one: Entry) => `${writerOf(one.chain)}/${one.manifest!.volume_id}`
  return volumeOf(last) === volumeOf(other) && other.chain > last.chain
}

/** Returns what the operator should know about the choice of `chosen`, if anything. */
export function warningAbout(
  { target, snapshot }: BackupSelector,
  catalog: readonly Entry[],
  chosen: Entry,
  hasKey: boolean,
): string | undefined {
  const later = snapshot === null ? catalog.slice(catalog.indexOf(chosen) + 1) : []
  const skipped = later.findLast(one => !(one.isVoid && one.doubt === 'late'))
  const reasonOf = ({ doubt }: Entry) => (doubt ? doubts[doubt] : 'has no valid manifest')
  const warnings = [
    skipped && `${fullName(target, skipped)} is newer, but ${reasonOf(skipped)}`,
    chosen.doubt && `${fullName(target, chosen)} ${reasonOf(chosen)}`,
    !chosen.doubt && hasKey && !chosen.isSigned && `${fullName(target, chosen)} is not signed`,
  ]
  return warnings.filter(Boolean).join('; ') || undefined
}

const doubts = {
  unsigned: 'is not signed, although an earlier backup is',
  late: 'may have been written after the time that the target shows',
  withheld: 'has a manifest that the server does not deliver',
}

/**
 * Returns the backups among which the newest is chosen. They include unsigned ones, because such a
 * backup may be the true newest.
 */
function candidates(catalog: readonly Entry[]): Entry[] {
  return catalog.filter(one => !one.isVoid && (one.doubt === null || one.doubt === 'unsigned'))
}

function choiceError({ target, volume }: BackupSelector, what: string, why: string): ShoalError {
  const where = `${target}/${volume}`
  return new ShoalError('conflict', `the newest backup of ${where} ${what}`, {
    why,
    next: `choose one from "shoal backup list ${where}", and name it as ${where}@SNAPSHOT`,
  })
}
