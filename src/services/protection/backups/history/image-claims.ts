// Keeps the backup of an image while those of its clones build on it (docs/internals/backups.md). Each chain
// of a clone claims that backup with a note, and every deletion asks here which claims still hold.
import { ShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { Archive } from '../format/archive.ts'
import { claimsIn, type ImageClaim, manifestPrefix, type Position } from '../format/layout.ts'

/** A chain that builds on the backup at the position `sequence` of another chain. */
export interface Dependent extends ImageClaim {
  sequence: number
}

/** The claims on the backups in one target. */
export class ImageClaims {
  readonly #cluster: ClusterPort
  readonly #archive: Archive

  constructor(cluster: ClusterPort, archive: Archive) {
    this.#cluster = cluster
    this.#archive = archive
  }

  /** Returns the claims on the backups from `start` on, the newest backup first. They may have ended. */
  async noted(start: Position): Promise<Dependent[]> {
    const all = [...(await this.#archive.notesOf(start))].flatMap(([sequence, texts]) =>
      claimsIn(texts).map(claim => ({ ...claim, sequence })),
    )
    return all.filter(one => one.sequence >= start.sequence).reverse()
  }

  /** Returns a chain that builds on the newest backup from `start` on that any builds on. */
  async newestDependent(start: Position): Promise<Dependent | undefined> {
    if (mutant('ImageDeleted')) return undefined
    const claims = await this.noted(start)
    if (claims.length === 0) return undefined
    // A job writes its manifest before it ends, so the jobs are read before the manifests.
    await this.#cluster.catchUp()
    const running = (await this.#cluster.state()).sites.backups.flatMap(job => job.current ?? [])
    for (const claim of claims) {
      if (running.some(one => one.identity.startsWith(claim.run))) return claim
      if ((await this.#archive.manifests.names(manifestPrefix(claim))).length > 0) return claim
    }
    return undefined
  }

  /** @throws ShoalError `refused` if another chain builds on a backup from `start` on. */
  async refuseIfNeeded(start: Position): Promise<void> {
    const dependent = await this.newestDependent(start)
    if (!dependent) return
    const where = `${this.#archive.name}/${dependent.volume}`
    throw new ShoalError(
      'refused',
      `backups of ${dependent.volume} build on this one of ${start.volume}`,
      {
        why: 'the backups of a clone store only what differs from its image',
        next: `delete those first: shoal backup list ${where} -o wide`,
        data: { is_image: true },
      },
    )
  }
}
