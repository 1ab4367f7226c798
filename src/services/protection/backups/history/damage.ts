// Records which backups are damaged. The note in the target informs every cluster that reads it. The
// record in the cluster state raises the alert, and also works with credentials that only permit reading.
import { mutant } from '../../../../common/mutants.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { ClusterState, DamagedBackup } from '../../../../data/state.ts'
import { type Archive, type Chain, linksOf } from '../format/archive.ts'
import { isDamageNote, isFrom, manifestPrefix, type Position } from '../format/layout.ts'
import { ImageClaims } from './image-claims.ts'

/** Returns the backups in a target in which this cluster has found damage. */
export function damagedIn({ sites }: ClusterState, target: string): DamagedBackup[] {
  return sites.damaged.filter(one => one.target === target)
}

/** Returns whether the manifest of the backup on which a clone's chain builds is gone or unreadable. */
export function lacksImage({ inherited }: Pick<Chain, 'inherited'>): boolean {
  return inherited.at(-1)?.manifest === null
}

/** The records of the damage in one target. */
export class DamageLog {
  readonly #cluster: ClusterPort
  readonly #archive: Archive

  constructor(cluster: ClusterPort, archive: Archive) {
    this.#cluster = cluster
    this.#archive = archive
  }

  /**
   * Records that objects of a backup are missing or corrupt, unless it has been deleted meanwhile. A backup
   * that `differs` from its snapshot has intact objects, so no verification clears that.
   */
  async add(
    { volume, chain, sequence }: Position,
    note: 'damaged' | 'differs' = 'damaged',
  ): Promise<void> {
    const backup = { target: this.#archive.name, volume, chain, sequence }
    if (!(await this.#exists(backup))) return
    await this.#archive.notes.add(backup, note).catch(() => undefined)
    if (this.#isRecorded(await this.#cluster.state(), backup)) return
    await this.#mark(backup, true).catch(thrown => {
      // A full list has raised the alert already.
      if (thrown.data?.code !== 'limit') throw thrown
    })
    await this.#reportDependents(backup)
  }

  async #mark(backup: DamagedBackup, is_damaged: boolean): Promise<void> {
    await this.#cluster.change(state =>
      this.#isRecorded(state, backup) === is_damaged
        ? []
        : { type: 'mark_backup', backup, is_damaged },
    )
  }

  /** Names the clones whose backups are damaged too, because they build on this one. */
  async #reportDependents(backup: Position): Promise<void> {
    const state = await this.#cluster.state()
    if (!this.#isRecorded(state, backup) || !state.volumes.some(one => one.parent)) return
    const claims = await new ImageClaims(this.#cluster, this.#archive).noted(backup)
    const clones = [...new Set(claims.map(one => one.volume))].sort()
    if (clones.length === 0) return
    const more = clones.length > 3 ? ` and ${clones.length - 3} more` : ''
    await this.#cluster.recordEvent({
      severity: 'warn',
      code: 'clone_backups_damaged',
      subject: `backup target ${this.#archive.name}`,
      message: `backups of ${clones.slice(0, 3).join(', ')}${more} build on the damaged one of ${backup.volume}`,
    })
  }

  /** Records each backup of a chain that lacks its manifest or one of its parts. */
  async addGaps(end: Position, chain: Chain): Promise<void> {
    for (const { at, manifest, gaps } of linksOf(chain))
      if (!manifest || gaps.length > 0) await this.add(at)
    // Nothing may be left of the image on which the damage could be recorded.
    if (lacksImage(chain)) await this.add({ ...end, sequence: 0 })
  }

  /** Records that all objects of a backup have passed their checks. */
  async clear({ volume, chain, sequence }: Position): Promise<void> {
    const backup = { target: this.#archive.name, volume, chain, sequence }
    const notes = (await this.#archive.notesOf(backup)).get(sequence) ?? []
    if (notes.includes('damaged'))
      await this.#archive.notes.remove(backup, text => text === 'damaged').catch(() => undefined)
    if (!notes.includes('differs') && this.#isRecorded(await this.#cluster.state(), backup))
      await this.#mark(backup, false)
  }

  /** Returns whether damage has been recorded for the backup itself. */
  async has(at: Position): Promise<boolean> {
    return this.isKnown(at, (await this.#archive.notesOf(at)).get(at.sequence) ?? [])
  }

  /**
   * Returns whether a backup is known to be damaged, from its `notes` in the target or from the
   * cluster state.
   */
  async isKnown(at: Position, notes: readonly string[]): Promise<boolean> {
    return notes.some(isDamageNote) || this.#isRecorded(await this.#cluster.state(), at)
  }

  /**
   * Returns whether the backup just before `at` in its chain is missing from `present` and is
   * recorded as damaged. If so, the caller that deletes `at` marks the missing backup as deleted too.
   * A missing backup without a damage record must still raise `backup_missing`.
   */
  async followsRecordedLoss(at: Position, present: readonly Position[]): Promise<boolean> {
    const sequence = at.sequence - 1
    const isGone = !present.some(one => one.chain === at.chain && one.sequence === sequence)
    return sequence >= 0 && isGone && this.has({ ...at, sequence })
  }

  /** Drops the records of backups that no longer exist. Those that are `listed` do. */
  async forgetDeleted(listed: readonly Position[] = []): Promise<void> {
    if (mutant('DamageOutlivesDeletion')) return
    for (const backup of damagedIn(await this.#cluster.state(), this.#archive.name))
      if (!listed.some(one => isFrom(one, backup)) && !(await this.#exists(backup)))
        await this.#mark(backup, false)
  }

  /**
   * Returns whether a backup still exists. One without its manifest still counts while a later one
   * builds on it.
   */
  async #exists(at: Position): Promise<boolean> {
    const all = await this.#archive.manifests.names(manifestPrefix(at))
    return all.some(one => one.sequence >= at.sequence)
  }

  #isRecorded(state: ClusterState, { volume, chain, sequence }: Position): boolean {
    return damagedIn(state, this.#archive.name).some(
      one => one.volume === volume && one.chain === chain && one.sequence === sequence,
    )
  }
}
