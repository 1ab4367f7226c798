// Records the forged and unreadable objects and the lost backups that the readers of a target find, as
// an event and for the status. A verification by the operator drops what no longer holds.

import type { ShoalError } from '../../../../common/errors.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { DocumentWrite } from '../../../../data/command.ts'
import type { ClusterState } from '../../../../data/state.ts'
import {
  backupLeftovers,
  backupPins,
  backupUsages,
  formerChains,
  keptVersions,
  reusedNames,
  type TargetFindings,
  targetFindings,
  upkeeps,
} from '../../../../state/documents/backup-records.ts'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import type { Archive } from '../format/archive.ts'
import { type BackupId, fullName } from '../format/layout.ts'
import type { Reporter } from '../format/objects.ts'
import { NewestBackups } from './missing.ts'
import { recheckReuse } from './reused-names.ts'

type Findings = Required<TargetFindings>

/** An intruder chooses the number of objects and the length of their keys. */
const recordsMax = 16
const keyLengthShown = 200
const reasonLengthShown = 200
const none: Findings = { rejected: [], missing: [], withheld: [] }

/** The findings of one target. */
export class FindingLog implements Reporter {
  readonly #cluster: ClusterPort
  readonly #target: string

  constructor(cluster: ClusterPort, target: string) {
    this.#cluster = cluster
    this.#target = target
  }

  rejected(entries: readonly ObjectEntry[]): Promise<void> {
    const found = entries.map(({ key, version, isRefused }) => ({
      key,
      ...(version && { version }),
      ...(isRefused && { refused: true }),
    }))
    const key = entries[0]!.key.slice(0, keyLengthShown)
    const message = `backup target ${this.#target} has objects that Shoal has not written, such as ${key}`
    return this.#add({ ...none, rejected: found }, 'backup_tampered', message)
  }

  missing(backups: readonly Pick<BackupId, 'volume' | 'snapshot'>[]): Promise<void> {
    const found = backups.map(({ volume, snapshot }) => ({ volume, snapshot }))
    const message = `the backup ${fullName(this.#target, backups[0]!)} has disappeared`
    return this.#add({ ...none, missing: found }, 'backup_missing', message)
  }

  withheld({ key, version }: ObjectEntry, { message, next }: ShoalError): Promise<void> {
    const found = [{ key, ...(version && { version }), message, next }]
    const text = `backup target ${this.#target} cannot be read completely: ${message}`
    return this.#add({ ...none, withheld: found }, 'backup_unverified', text)
  }

  /**
   * Records whether the bucket has refused to delete old versions. A failure to record that is
   * ignored, because the next deletion finds the same.
   */
  async deleted(refusal: ShoalError | undefined): Promise<void> {
    const reason = refusal && (refusal.why ?? refusal.message).slice(0, reasonLengthShown)
    try {
      if (keptVersions.get(await this.#cluster.state(), this.#target) !== reason)
        await this.#cluster.change(keptVersions.edit(this.#target, () => reason))
    } catch {
      return
    }
  }

  /** Records the loss of the last backup of `volume`, which no manifest shows. Returns that backup's name. */
  async checkNewest(archive: Archive, volume: string): Promise<string | undefined> {
    const lost = await new NewestBackups(this.#cluster, archive).lost(volume)
    if (lost) await this.missing([lost])
    return lost?.snapshot
  }

  /**
   * Drops the objects that are gone or can be read again, and the backups of `volume` that neither its
   * newest manifest nor its job misses. A periodic verification names no volume, so a loss stays until
   * the operator has reacted.
   */
  async recheck(archive: Archive, volume: string | null): Promise<void> {
    if (volume !== null) await recheckReuse(this.#cluster, archive, volume)
    const newest = volume === null ? undefined : await this.checkNewest(archive, volume)
    const known = targetFindings.get(await this.#cluster.state(), this.#target)
    if (!known) return
    const gone = new Set<string>()
    for (const one of known.rejected) {
      // If a version that is delivered again fails its checks, its next reader records that.
      const holds =
        (await archive.stillHas(one)) && (!one.refused || (await archive.stillWithholds(one)))
      if (!holds) gone.add(JSON.stringify(one))
    }
    for (const one of known.withheld ?? [])
      if (!(await archive.stillWithholds(one))) gone.add(JSON.stringify(one))
    const isMissed = known.missing.some(one => one.volume === volume)
    const lost = new Set((isMissed ? await archive.lost(volume!) : []).map(one => one.snapshot))
    if (newest) lost.add(newest)
    const isLeft = (one: object) => !gone.has(JSON.stringify(one))
    await this.#update(({ rejected, missing, withheld }) => ({
      rejected: rejected.filter(isLeft),
      missing: missing.filter(one => !isMissed || one.volume !== volume || lost.has(one.snapshot)),
      withheld: withheld.filter(isLeft),
    }))
  }

  /**
   * If `snapshot` is reported as missing, accepts the loss of all such backups of `volume`, and returns their
   * names. A name that no volume has gets no new backup, which would otherwise end the warning.
   */
  async acceptLosses(
    archive: Archive,
    { volume, snapshot }: { volume: string; snapshot: string | null },
    isDryRun: boolean,
  ): Promise<string[]> {
    const { missing } = targetFindings.get(await this.#cluster.state(), this.#target) ?? none
    const own = missing.filter(one => one.volume === volume)
    if (own.every(one => one.snapshot !== snapshot)) return []
    const lost = await archive.lost(volume)
    if (!isDryRun) {
      for (const one of lost) await archive.acceptLoss(one)
      const newest = new NewestBackups(this.#cluster, archive)
      await newest.forget(new Set([(await newest.lost(volume))?.identity]))
      await this.recheck(archive, volume)
    }
    return [...new Set([...own, ...lost].map(one => fullName(this.#target, one)))]
  }

  /**
   * Records problems that were found in the target. A failure to record them is ignored: the next
   * reader finds the same, and this one may be restoring a volume.
   */
  async #add(found: Findings, code: string, message: string): Promise<void> {
    const merge = (known: Findings) => ({
      rejected: union(known.rejected, found.rejected),
      missing: union(known.missing, found.missing),
      withheld: union(known.withheld, found.withheld),
    })
    try {
      const state = await this.#cluster.state()
      const known = { ...none, ...targetFindings.get(state, this.#target) }
      if (JSON.stringify(merge(known)) === JSON.stringify(known)) return
      if (!(await this.#update(merge))) return
      if (state.events.some(one => one.message === message)) return
      const subject = `backup target ${this.#target}`
      await this.#cluster.recordEvent({
        severity: 'warn',
        code,
        subject,
        message,
      })
    } catch {
      return
    }
  }

  #update(change: (known: Findings) => Findings): Promise<unknown> {
    return this.#cluster.change(
      targetFindings.edit(this.#target, known => {
        const next = change({ ...none, ...known })
        return Object.values(next).some(all => all.length > 0) ? next : undefined
      }),
    )
  }
}

function union<T>(known: T[], found: T[]): T[] {
  const all = [...known, ...found.slice(0, 2 * recordsMax)]
  return [...new Map(all.map(one => [JSON.stringify(one), one])).values()].slice(0, recordsMax)
}

/** Returns the writes that delete what is on record about the place of a target, which gets another. */
export function forgetTarget(state: ClusterState, target: string): DocumentWrite[] {
  return [
    targetFindings.write(state, target, undefined),
    keptVersions.write(state, target, undefined),
    upkeeps.write(state, target, undefined),
    backupUsages.write(state, target, undefined),
    ...[backupPins, reusedNames, formerChains, backupLeftovers].flatMap(collection =>
      [...collection.all(state).keys()]
        .filter(name => name.startsWith(`${target}/`))
        .map(name => collection.write(state, name, undefined)),
    ),
  ]
}
