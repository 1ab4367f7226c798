// Finds the backups of a volume under all of its names (docs/internals/backups.md), and notices when those
// under a former name disappear. No later manifest lists them, so the cluster keeps the ends of their
// chains.

import { isSameHistory, type Origin } from '../../../../common/lineage.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import {
  type ClusterState,
  isActive,
  isRecycled,
  type VolumeRecord,
} from '../../../../data/state.ts'
import { volumeNamed } from '../../../../data/state-delta.ts'
import { formerChains } from '../../../../state/documents/backup-records.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import { formerNamesOf } from '../../../../state/schedules/obligations.ts'
import type { Archive } from '../format/archive.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import {
  clusterTag,
  idOf,
  isFrom,
  manifestPrefix,
  type Position,
  writerOf,
} from '../format/layout.ts'
import { withGroupStates } from './groups.ts'
import { ImageClaims } from './image-claims.ts'
import { foreignChains, originOfBackup, originOfVolume } from './lineages.ts'
import { knownCatalog } from './pins.ts'
import { byPosition, keptBackups, type RetentionRules } from './retention.ts'

/**
 * The largest number of chains that are recorded. It keeps the record within the size of a
 * document.
 */
const chainsMax = 256

/**
 * Returns the backups of a volume that this cluster has written, in order. Retention applies to those
 * that are `own`: the `others` are of an earlier volume of the name. `name` is its name, or was when a
 * backup began.
 */
export async function writtenBackups(
  state: ClusterState,
  archive: Archive,
  name: string,
  volume = volumeNamed(state, name),
): Promise<{ own: Entry[]; others: Entry[] }> {
  const all = await writtenUnder(state, archive, name)
  const foreign = volume ? foreignChains(all, originOfVolume(state, volume)) : new Set()
  // A backup of release 1.0 gets its lineage from the next one, which may not exist yet.
  const isOwn = ({ chain }: Entry) =>
    !foreign.has(chain) || all.every(one => one.manifest?.volume_id === undefined)
  const former = volume ? await formerBackups(state, archive, volume, name) : []
  const own = [...former, ...all.filter(isOwn)].sort(byPosition)
  return { own: await withGroupStates(state, archive, own), others: all.filter(one => !isOwn(one)) }
}

/** Returns the backups that a volume has under other names than `name`, in order. */
export function formerBackups(
  state: ClusterState,
  archive: Archive,
  volume: VolumeRecord,
  name = volume.name,
): Promise<Entry[]> {
  const names = formerNamesOf(state, volume.id, name)
  return backupsUnder(state, archive, names, originOfVolume(state, volume))
}

/**
 * Like `formerBackups`, for a reader. It includes the backups that a volume which was restored from them
 * has taken over, because they are still backups of this volume.
 */
export function backupsTakenOf(
  state: ClusterState,
  archive: Archive,
  volume: VolumeRecord,
): Promise<Entry[]> {
  const names = formerNamesOf(state, volume.id, volume.name)
  return backupsUnder(state, archive, names, originOfVolume(state, volume), true)
}

/**
 * Returns the backups of the history of `origin` under names that its volume no longer has. They belong
 * to the present volume of such a name if that continues the same history, and never to another
 * existing volume.
 */
export async function backupsUnder(
  state: ClusterState,
  archive: Archive,
  names: readonly string[],
  origin: Origin,
  withTakenOver = false,
): Promise<Entry[]> {
  const isOfOther = ({ manifest }: Entry) =>
    manifest!.volume_id !== origin.volume_id && volumeWithId(state, manifest!.volume_id ?? 0)
  const isOwn = (one: Entry) =>
    isConfirmed(one) && isSameHistory(originOfBackup(one), origin) && !isOfOther(one)
  const found: Entry[] = []
  for (const name of names) {
    const holder = withTakenOver ? undefined : volumeNamed(state, name)
    const heir = holder && holder.id !== origin.volume_id && originOfVolume(state, holder)
    const all = await writtenUnder(state, archive, name)
    const isTakenOver = (one: Entry) => heir && isSameHistory(originOfBackup(one), heir)
    const chains = new Set(all.filter(one => isOwn(one) && !isTakenOver(one)).map(one => one.chain))
    found.push(...all.filter(one => chains.has(one.chain)))
  }
  return found.sort(byPosition)
}

/**
 * Returns the backups that the volume `name` has under its former names, in order. It also finds those of a
 * deleted volume that had this name last. `filed` are the backups under `name`.
 */
export async function backupsBeforeRenames(
  state: ClusterState,
  archive: Archive,
  name: string,
  filed: readonly Entry[],
): Promise<Entry[]> {
  const keyOf = (one: Entry) => `${writerOf(one.chain)}/${one.manifest?.volume_id}`
  const isKnown = (one: Entry) => isConfirmed(one) && one.manifest!.volume_id !== undefined
  const isDeleted = (one: Entry) => {
    const isLocal = one.chain.includes(clusterTag(state.cluster_id))
    const volume = isLocal ? volumeWithId(state, one.manifest!.volume_id!) : undefined
    return !volume || !isActive(volume)
  }
  const present = volumeNamed(state, name)
  const found = present ? await formerBackups(state, archive, present) : []
  const deleted = new Set(filed.filter(one => isKnown(one) && isDeleted(one)).map(keyOf))
  if (deleted.size === 0) return found
  const all = (await knownCatalog(state, archive, null)).sort(byPosition)
  const chainOf = (one: Entry) => `${one.volume}/${one.chain}`
  const chains = new Set(found.map(chainOf))
  for (const key of deleted) {
    const own = all.filter(one => isKnown(one) && keyOf(one) === key)
    if (own.at(-1)?.volume !== name) continue
    for (const one of own)
      if (one.volume !== name && !isContinued(state, one)) chains.add(chainOf(one))
  }
  return all.filter(one => chains.has(chainOf(one)))
}

/** Returns whether the present volume of a backup's name was restored from its history, and so owns it. */
function isContinued(state: ClusterState, backup: Entry): boolean {
  const holder = volumeNamed(state, backup.volume)
  return (
    holder !== undefined && isSameHistory(originOfBackup(backup), originOfVolume(state, holder))
  )
}

/**
 * Returns the backups of other clusters that a restored volume continues under `names`, and that `rules`
 * still keep. They count as older than its `own`, which displace them in time.
 */
export async function inheritedBackups(
  state: ClusterState,
  archive: Archive,
  { names, lineage }: { names: readonly string[]; lineage: string },
  own: readonly Entry[],
  rules: readonly RetentionRules[],
): Promise<Entry[]> {
  const writer = state.cluster_id.slice(0, 8)
  if (lineage.startsWith(writer)) return []
  const catalogs: Entry[][] = []
  for (const name of names) catalogs.push(await knownCatalog(state, archive, name))
  const inherited = catalogs
    .flat()
    .filter(one => one.lineage === lineage && writerOf(one.chain) !== writer)
    .sort(byPosition)
  const kept = keptBackups([...inherited, ...own], rules)
  return inherited.filter(one => kept.has(one))
}

async function writtenUnder(state: ClusterState, archive: Archive, name: string): Promise<Entry[]> {
  const catalog = await knownCatalog(state, archive, name)
  return catalog.filter(one => one.chain.includes(clusterTag(state.cluster_id)))
}

/** The record of the chains under former names in one target. */
export class FormerChains {
  readonly #cluster: ClusterPort
  readonly #archive: Archive

  constructor(cluster: ClusterPort, archive: Archive) {
    this.#cluster = cluster
    this.#archive = archive
  }

  /** Checks the chains that are on record for a volume, and then records those of its backups `former`. */
  async record(volume: VolumeRecord, former: readonly Entry[]): Promise<void> {
    const state = await this.#cluster.state()
    const key = this.#keyOf(volume)
    if (former.length === 0 && !formerChains.get(state, key)) return
    await this.check(volume)
    const ends = new Map(former.filter(isConfirmed).map(one => [one.chain, idOf(one)]))
    const next = ends.size > 0 ? [...ends.values()].slice(0, chainsMax) : undefined
    await this.#cluster.change(formerChains.edit(key, () => next, volume.id))
  }

  /** Reports the recorded chains of a volume that have lost backups. */
  async check(volume: VolumeRecord): Promise<void> {
    const recorded = async () =>
      formerChains.get(await this.#cluster.state(), this.#keyOf(volume)) ?? []
    const lengths = new Map<string, number>()
    for (const end of await recorded()) {
      const all = await this.#archive.manifests.names(manifestPrefix(end))
      lengths.set(end.chain, (all.at(-1)?.sequence ?? -1) + 1)
    }
    if (lengths.size === 0) return
    // A deletion changes the record before it begins, so the record is read again after the listings.
    await this.#cluster.catchUp()
    const lost = (await recorded()).filter(
      one => (lengths.get(one.chain) ?? Infinity) <= one.sequence,
    )
    if (lost.length === 0) return
    const { reporter } = this.#archive.objects
    // The former name may have no backup left, whose verification would end the warning.
    if (!isRecycled(volume))
      return reporter.missing(lost.map(one => ({ ...one, volume: volume.name })))
    // No backup has a name of the recycle bin, and no later one will renew the record.
    await reporter.missing(lost)
    for (const end of lost) await this.#forgetFrom({ ...end, sequence: lengths.get(end.chain)! })
  }

  /**
   * Deletes the backups of a chain from `start` on, so that they do not count as lost.
   * @throws ShoalError `refused` if one of them is pinned, or the backups of a clone build on it.
   */
  async deleteFrom(start: Position): Promise<void> {
    const claims = new ImageClaims(this.#cluster, this.#archive)
    const isContended = (await this.#cluster.state()).volumes.some(one => one.parent)
    await this.#forgetFrom(start)
    await this.#archive.deleteFrom(start, {
      isContended,
      check: () => claims.refuseIfNeeded(start),
    })
  }

  async #forgetFrom(start: Position): Promise<void> {
    const isCut = (end: Position) => end.volume === start.volume && isFrom(end, start)
    const changesIn = (state: ClusterState) =>
      [...formerChains.all(state)]
        .filter(([key, ends]) => key.startsWith(`${this.#archive.name}/`) && ends.some(isCut))
        .map(([key, ends]) => {
          const left = ends
            .map(end => (isCut(end) ? { ...end, sequence: start.sequence - 1 } : end))
            .filter(end => end.sequence >= 0)
          const volume = Number(key.split('/')[1])
          return formerChains.write(state, key, left.length > 0 ? left : undefined, volume)
        })
    if (changesIn(await this.#cluster.state()).length > 0) await this.#cluster.change(changesIn)
  }

  #keyOf({ id }: VolumeRecord): string {
    return `${this.#archive.name}/${id}`
  }
}
