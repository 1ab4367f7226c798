// Chooses the backups that `shoal backup restore --all` and `--group` restore, as pure functions of the list
// of a target, which is ordered by volume and oldest first.

import { ShoalError } from '../../../common/errors.ts'
import { displacedBackup } from '../../../common/lineage.ts'
import type { VolumeRecord } from '../../../data/state.ts'
import { timeIn } from './format/layout.ts'
import type { BackupView } from './stored-backups.ts'

/** A row of `shoal backup list`. */
export type Backup = BackupView

/** The newest backup under the name of a volume, and why it must not be restored, if so. */
export interface Choice {
  backup: Backup
  skip: { state: 'renamed' | 'failed'; why: string; isDisplacing?: true } | null
  /** Why it may not be consistent with the other volumes of its group, if so. */
  warning?: string
}

/**
 * Returns the newest confirmed backup of each name. It skips the former names of a renamed volume, and the
 * members of a group whose newest backups are not of one instant.
 */
export function chooseAll(all: readonly Backup[]): Choice[] {
  const choices = chooseConfirmed(all.filter(one => one.state !== 'unconfirmed'))
  const byVolume = new Map(choices.map(one => [one.backup.volume, one]))
  return [...new Map(all.map(one => [one.volume, one])).values()].map(last => {
    const choice = byVolume.get(last.volume)
    if (!choice) {
      const why = `its backups are unconfirmed; to trust one: shoal backup restore ${last.name} ${last.volume}`
      return { backup: last, skip: { state: 'failed', why } }
    }
    if (last.state !== 'unconfirmed') return choice
    const warning = [choice.warning, `${last.name} is unconfirmed`].filter(Boolean).join('; ')
    return { ...choice, warning }
  })
}

function chooseConfirmed(backups: readonly Backup[]): Choice[] {
  const groups = new Groups(backups)
  const byName = Map.groupBy(backups, one => one.volume)
  const newest = [...byName.values()].map(own => own.at(-1)!)
  const latest = latestByVolumeId(backups)
  const successorOf = (one: Backup) => latest.get(volumeKey(one))?.volume ?? one.volume
  const torn = new Set<Backup>()
  for (const backup of newest) {
    if (successorOf(backup) !== backup.volume || !backup.group_size || groups.isComplete(backup))
      continue
    // A member whose upload had not finished still has its backup of the group before.
    const before = backups.findLast(one => one.volume === backup.volume && groups.isComplete(one))
    if (before) for (const one of [backup, ...groups.membersOf(before)]) torn.add(one)
  }
  return newest.map(backup => {
    const { target, volume } = backup
    if (successorOf(backup) !== volume)
      return { backup, skip: { state: 'renamed', why: `it became ${successorOf(backup)}` } }
    const displaced = displacedBackup(byName.get(volume)!)
    if (displaced)
      return {
        backup,
        skip: { state: 'failed', why: displacement(displaced, backup), isDisplacing: true },
      }
    if (!torn.has(backup))
      return { backup, skip: null, ...warningOf(byName.get(volume)!, groups, newest) }
    const why = `the newest backup of its group is incomplete; for the one before: shoal backup restore ${target}/${volume} --group`
    return { backup, skip: { state: 'failed', why } }
  })
}

function displacement(earlier: Backup, newest: Backup): string {
  return `${newest.name} is of a new volume of that name, and ${earlier.name} is the last of the earlier one; restore one of them by its name`
}

/**
 * Returns a warning if the newest backup of a volume was not taken together with its group. The
 * volume may have left the group, so that backup is still restored.
 */
function warningOf(own: Backup[], groups: Groups, newest: Backup[]): { warning?: string } {
  const backup = own.at(-1)!
  const members = groups.membersOf(backup)
  if (!members.includes(backup)) {
    const grouped = own.findLast(one => groups.isComplete(one))
    if (!grouped) return {}
    return {
      warning: `${backup.name} was not taken with the other volumes of its group; for one instant: shoal backup restore ${grouped.name} --group`,
    }
  }
  const later = members.filter(one => !newest.includes(one)).map(one => one.volume)
  if (later.length === 0) return {}
  return {
    warning: `${backup.volume} is restored from an earlier instant than ${later.join(', ')} of its group; for one instant: shoal backup restore ${backup.name} --group`,
  }
}

/** Returns the newest backup of a member of a group that is later than the group's, if there is one. */
export function laterThanGroup(
  backups: readonly Backup[],
  members: readonly Backup[],
): Backup | undefined {
  const newestOf = ({ volume }: Backup) => backups.findLast(one => one.volume === volume)!
  return members.map(newestOf).find(one => !members.includes(one))
}

/** Returns the newest backup of one of the `members` of a group, if that was taken later and alone. */
export function takenAloneSince(
  backups: readonly Backup[],
  members: readonly Backup[],
): Backup | undefined {
  const intact = backups.filter(one => one.state === 'ok' || members.includes(one))
  const newest = members.map(member => intact.findLast(one => one.volume === member.volume)!)
  return newest.find(one => !members.includes(one) && one.group_size === null)
}

/**
 * Returns the members of the named group backup of a volume, or else of its newest that is complete and,
 * unless `acceptsDamage`, intact.
 * @throws ShoalError `not_found` if there is none; `would_lose_data` if the named one lacks members;
 *   `conflict` if none is named, and a member is a new volume of an old name.
 */
export function chooseGroup(
  backups: readonly Backup[],
  { target, volume, snapshot }: { target: string; volume: string; snapshot: string | null },
  acceptsDamage: boolean,
): Backup[] {
  // An unconfirmed backup counts only if it is named, and never beside a confirmed one of its name.
  const confirmed = backups.filter(one => one.state !== 'unconfirmed')
  const isNamed = (one: Backup) => one.volume === volume && one.snapshot === snapshot
  const groups = new Groups(snapshot === null || confirmed.some(isNamed) ? confirmed : backups)
  const isUsable = (one: Backup) =>
    groups.isComplete(one) &&
    (acceptsDamage || groups.membersOf(one).every(m => m.state !== 'damaged'))
  const own = backups.filter(one => one.volume === volume && groups.membersOf(one).includes(one))
  const found = own.findLast(one => (snapshot === null ? isUsable(one) : one.snapshot === snapshot))
  if (found && isUsable(found)) {
    if (snapshot === null)
      for (const one of groups.membersOf(found)) refuseDisplacing(confirmed, one)
    return groups.membersOf(found)
  }
  const next = `choose one, or restore the volumes one by one: shoal backup list ${target} -o wide`
  if (!found) {
    const what =
      snapshot === null
        ? `complete group backup of ${volume}`
        : `group backup ${volume}@${snapshot}`
    throw new ShoalError('not_found', `${target} has no ${what}`, { next })
  }
  const members = groups.membersOf(found).map(one => `${one.volume} (${one.state})`)
  throw new ShoalError('would_lose_data', `the group of ${found.name} is incomplete or damaged`, {
    why: `of its ${groups.sizeOf(found)} volumes, the target has ${members.join(', ')}`,
    next,
  })
}

/**
 * Returns the newest group backup of each volume that was in a group with one of `members` before them,
 * and is not among them. Such a volume may merely have lost its label. One whose name a member has, as after
 * a restore, is not left out.
 */
export function formerMembers(backups: readonly Backup[], members: readonly Backup[]): Backup[] {
  const grouped = backups.filter(one => one.group_size !== null && one.state !== 'unconfirmed')
  const chosen = new Map(members.map(one => [volumeKey(one), one]))
  const isEarlier = (one: Backup) =>
    one.snapshot_id! < (chosen.get(volumeKey(one))?.snapshot_id ?? 0)
  const instants = new Set(grouped.filter(isEarlier).map(groupKey))
  const others = grouped.filter(one => instants.has(groupKey(one)) && !chosen.has(volumeKey(one)))
  const names = new Set(members.map(one => one.volume))
  return [...latestByVolumeId(others).values()].filter(one => !names.has(one.volume))
}

function refuseDisplacing(backups: readonly Backup[], member: Backup): void {
  const own = backups.filter(one => one.volume === member.volume)
  const displaced = displacedBackup(own.slice(0, own.indexOf(member) + 1))
  if (!displaced) return
  throw new ShoalError('conflict', `the newest group of ${member.volume} is in doubt`, {
    why: displacement(displaced, member),
    next: `shoal backup restore ${displaced.name} --group`,
  })
}

/**
 * Finds the members of group backups, which are the backups that share a snapshot name and a
 * cluster. One whose manifest is damaged counts as a member.
 */
class Groups {
  readonly #members: Map<string, Backup[]>

  constructor(backups: readonly Backup[]) {
    const candidates = backups.filter(one => one.group_size !== null || one.taken_at === null)
    const groups = [...Map.groupBy(candidates, groupKey)]
    this.#members = new Map(groups.map(([key, all]) => [key, withoutSurplus(all)]))
  }

  membersOf(backup: Backup): Backup[] {
    const members = this.#members.get(groupKey(backup)) ?? []
    return members.some(one => one.group_size !== null) ? members : []
  }

  sizeOf(backup: Backup): number | null {
    return this.membersOf(backup).find(one => one.group_size !== null)?.group_size ?? null
  }

  isComplete(backup: Backup): boolean {
    const members = this.membersOf(backup)
    return members.includes(backup) && members.length === this.sizeOf(backup)
  }
}

/**
 * Returns the members of a group backup without the forged ones. An unsigned backup that claims to
 * be a further member of a signed group is forged.
 */
function withoutSurplus(members: Backup[]): Backup[] {
  const signed = members.filter(one => one.signed)
  return signed.length === signed[0]?.group_size ? signed : members
}

const groupKey = ({ cluster_id, snapshot }: Backup) => `${cluster_id}/${snapshot}`
const volumeKey = ({ cluster_id, volume_id }: Backup) => `${cluster_id}/${volume_id}`

/**
 * Returns the newest backup of each volume, by the ID of that volume. It orders by snapshot ID,
 * which ascends even if the clock is wrong, and so ignores backups of release 1.0, which have none.
 * A signed backup takes precedence over an unsigned one.
 */
function latestByVolumeId(backups: readonly Backup[]): Map<string, Backup> {
  const known = backups.filter(one => one.volume_id !== null && one.snapshot_id !== null)
  const ordered = known.toSorted(
    (one, other) =>
      Number(one.signed) - Number(other.signed) || one.snapshot_id! - other.snapshot_id!,
  )
  return new Map(ordered.map(one => [volumeKey(one), one]))
}

/** A volume of a saved configuration. */
export type SavedVolume = Pick<VolumeRecord, 'name' | 'id'> & {
  lineage?: string | null | undefined
}

/**
 * Returns the backup from which each volume of the cluster `writer` is rebuilt, by its name. That is
 * its newest intact one under any name, or that of the last complete group if the loss has interrupted
 * a later one. It is damaged or unconfirmed only if the volume has no other.
 */
export function chooseForCluster(
  all: readonly Backup[],
  writer: string,
  volumes: readonly SavedVolume[],
): Map<string, { backup: Backup; warning?: string }> {
  const confirmed = all.filter(one => one.state !== 'unconfirmed')
  const groups = new Groups(confirmed)
  const byId = Map.groupBy(confirmed, volumeKey)
  const byName = Map.groupBy(confirmed, one => one.volume)
  const backupsOf = ({ name, id, lineage }: SavedVolume) => {
    const own = byId.get(`${writer}/${id}`)?.toSorted((a, b) => a.snapshot_id! - b.snapshot_id!)
    // The volume was restored and has no backup of its own yet, or only those of release 1.0.
    const isEarlier = (one: Backup) =>
      one.lineage === lineage || (one.cluster_id === writer && one.volume_id === null)
    return own ?? byName.get(name)?.filter(isEarlier) ?? []
  }
  const histories = new Map(volumes.map(one => [one.name, backupsOf(one)]))
  const isIntact = (one: Backup) => one.state === 'ok'
  const isWhole = (one: Backup) => groups.isComplete(one) && groups.membersOf(one).every(isIntact)
  // Retention also leaves a group incomplete, when it keeps only the backup of a volume that has left it.
  const hasContinued = (member: Backup, torn: Backup) =>
    byId
      .get(volumeKey(member))!
      .filter(one => one.snapshot_id! > torn.snapshot_id!)
      .some(one => (one.group_size ? isWhole(one) : isIntact(one)))
  const fallbacks = new Set(
    [...histories.values()].flatMap(own => {
      const isTorn = own.at(-1)?.group_size && !isWhole(own.at(-1)!)
      const last = isTorn ? own.findLast(isWhole) : undefined
      const members = last ? groups.membersOf(last) : []
      return members.some(one => hasContinued(one, own.at(-1)!)) ? [] : members
    }),
  )
  const lastByName = new Map(
    all.filter(one => one.cluster_id === writer).map(one => [one.volume, one]),
  )
  return new Map(
    [...histories].flatMap(([name, own]) => {
      const last = lastByName.get(name)
      // Only its name links such a backup to the volume.
      const isDoubtful = last?.state === 'unconfirmed' || last?.taken_at === null
      const newest = isDoubtful ? last : own.at(-1)
      if (!newest) return []
      const backup =
        own.findLast(one => fallbacks.has(one)) ?? own.findLast(isIntact) ?? own.at(-1) ?? newest
      const hasLeftGroup = !isWhole(backup) && own.some(one => one.group_size)
      const warning =
        backup !== newest
          ? `${newest.name} is newer, but ${isIntact(newest) ? 'belongs to no complete group' : `is ${newest.state}`}`
          : hasLeftGroup &&
            `${backup.name} is not of one instant with the other volumes of its group`
      return [[name, { backup, ...(warning && { warning }) }] as const]
    }),
  )
}

/** Returns the newest backup of each history of the cluster `writer` that none of its `volumes` continues. */
export function backupsOfDeleted(
  all: readonly Backup[],
  writer: string,
  volumes: readonly SavedVolume[],
): Backup[] {
  const ids = new Set(volumes.map(one => one.id))
  const continued = new Set(volumes.map(one => `${one.name}/${one.lineage}`))
  const own = all.filter(one => one.cluster_id === writer && one.state === 'ok')
  return [...latestByVolumeId(own).values()].filter(
    one => !ids.has(one.volume_id!) && !continued.has(`${one.volume}/${one.lineage}`),
  )
}

/**
 * Returns the backups of a target from which a restore may choose: those of the time `at_ms` or earlier, and
 * with a `cluster` only its own; see `writtenBy`.
 * @throws ShoalError `not_found` if there is none.
 */
export function candidatesOf(
  all: Backup[],
  wanted: { target: string; cluster: string | null; at_ms?: number | undefined },
): Backup[] {
  const { target, cluster, at_ms = Infinity } = wanted
  // The time of a backup whose manifest is damaged is unknown.
  const backups = all.filter(one => one.taken_at === null || Date.parse(one.taken_at) <= at_ms)
  if (backups.length > 0) return cluster === null ? backups : writtenBy(backups, cluster)
  const message = `${target} has no backups${all.length > 0 ? ' of that time' : ''}`
  throw new ShoalError('not_found', message, { next: 'check its address: shoal backup status' })
}

/**
 * Returns the backups of the cluster that has the name `cluster`, or whose ID begins with these 8 digits.
 * They include those whose manifest is damaged, so that no older backup passes for the newest.
 * @throws ShoalError `not_found`; `conflict` if several clusters have had that name.
 */
export function writtenBy(backups: Backup[], cluster: string): Backup[] {
  const writers = writersOf(backups)
  const found = [...writers].filter(([id, name]) => id === cluster || name === cluster)
  if (found.length === 1) return backups.filter(one => one.cluster_id === found[0]![0])
  const next = chooseOne(writers)
  if (found.length === 0)
    throw new ShoalError('not_found', `the target has no backups of cluster ${cluster}`, { next })
  throw new ShoalError('conflict', `several clusters have had the name ${cluster}`, { next })
}

/** Returns the name of each cluster by the start of its ID. It is null if no manifest states it. */
export function writersOf(backups: Backup[]): Map<string, string | null> {
  const writers = new Map<string, string | null>()
  for (const { cluster_id, cluster } of backups)
    writers.set(cluster_id, cluster ?? writers.get(cluster_id) ?? null)
  return writers
}

/** Returns whether a volume's newest backup, by its chain and by its time, is of a group of this cluster. */
export function endsWithOwnGroup(backups: readonly Backup[]): boolean {
  const byTime = backups.toSorted((one, other) => timeIn(one.snapshot) - timeIn(other.snapshot))
  return [backups, byTime].every(all => all.at(-1)!.own && all.at(-1)!.group_size !== null)
}

/** Returns the advice to name one of these clusters. */
export function chooseOne(writers: Map<string, string | null>): string {
  const choices = [...writers].map(([id, name]) => (name === null ? id : `${id} (${name})`))
  return `add --from-cluster with one of ${choices.join(', ')}`
}

/** A volume in the saved configuration of a cluster. */
type ListedVolume = SavedVolume & { lineage: string }

/**
 * Returns the volumes of the cluster `writer`: those in its saved configuration, and those that it has
 * created and backed up since. IDs ascend within a cluster.
 */
export function volumesOfCluster(
  all: readonly Backup[],
  writer: string,
  { volumes, saved_at }: { volumes: readonly ListedVolume[]; saved_at: string },
): ListedVolume[] {
  const lastId = volumes.reduce((max, one) => Math.max(max, one.id), 0)
  const names = new Set(volumes.map(one => one.name))
  const later = all.filter(
    one =>
      one.cluster_id === writer &&
      one.state === 'ok' &&
      one.volume_id! > lastId &&
      one.taken_at! > saved_at &&
      !names.has(one.volume),
  )
  const byId = new Map(later.map(one => [one.volume_id!, one]))
  return [
    ...volumes,
    ...[...byId].map(([id, one]) => ({ name: one.volume, id, lineage: one.lineage! })),
  ]
}

/** Returns the names of the volumes that a rebuild of the cluster `writer` restores. */
export function namesToRebuild(
  ...[all, writer, saved]: Parameters<typeof volumesOfCluster>
): string[] {
  const chosen = chooseForCluster(all, writer, volumesOfCluster(all, writer, saved))
  return [...chosen].flatMap(([name, { backup }]) => (backup.state === 'unconfirmed' ? [] : name))
}
