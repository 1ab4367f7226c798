// The ways in which an import fills a volume. A new volume gets its name only when it is complete, and an
// existing one is rolled back if its update fails (docs/internals/imports.md).

import { open } from 'node:fs/promises'
import type { ApiClient } from '../../api/client.ts'
import type { Contract, Reply } from '../../api/contract.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { checksumLabel, imageOrigin, importLabel, originLabel } from '../../common/labels.ts'
import { checkName, checkNewVolumeName } from '../../common/names.ts'
import { Progress } from '../../common/text/progress.ts'
import { partialName, refuseOtherImport, volumeSizeFor } from '../../common/unfinished-imports.ts'
import { type CopyTarget, ImageCopy } from '../../images/copy.ts'
import type { Image } from '../../images/image.ts'
import { runOrThrow } from '../../images/programs.ts'
import type { ProgressSink } from '../../images/progress.ts'
import { parseChecksum } from '../../images/staging.ts'
import { hasCode, unlessAbsent } from '../repeatable.ts'
import {
  type ByteRange,
  continueImport,
  copyImageRanges,
  receiveImage,
  writeToExport,
} from '../transfer.ts'

type Volume = Reply<'volume.show'>

/** The volume that an import creates or updates. */
export interface ImportTarget {
  volume: string
  /** The name under which the imported content is also kept as a snapshot. */
  snapshot?: string | undefined
  /** The policy, block size and encryption apply only to a new volume. */
  policy: string | null
  block_size: 512 | 4096
  encrypt?: boolean | undefined
}

/** How an image is copied. */
export interface CopyOptions {
  /** Whether to read the volume back, and compare it with the image. */
  verifies: boolean
  showsProgress: boolean
  /** For an update, the only ranges in which the image can differ from the volume. */
  changes?: ByteRange[] | undefined
}

/** The volume into which an import writes. It need not exist yet. */
export class Destination {
  readonly target: ImportTarget
  readonly #api: ApiClient

  constructor(api: ApiClient, target: ImportTarget) {
    this.#api = api
    this.target = target
  }

  /** Returns the volume, or undefined if there is none of this name. */
  find(name = this.target.volume): Promise<Volume | undefined> {
    const query = { usage: false, current: true }
    return unlessAbsent(this.#api.call('volume.show', { params: { name }, query }))
  }

  /**
   * Checks the names of a new volume, before an import spends time on its source.
   * @throws ShoalError `usage` for an invalid name; `exists`.
   */
  async refuseTaken(): Promise<void> {
    const { volume, snapshot } = this.target
    if (snapshot !== undefined) checkName('snapshot', snapshot)
    if (!(await this.find(checkNewVolumeName(volume)))) return
    throw new ShoalError('exists', `volume ${volume} already exists`, {
      next: 'choose another name; to update an earlier import, name its snapshot with --from',
    })
  }

  /**
   * Checks the volume and the snapshots of an update, before an import spends time on its source.
   * @throws ShoalError `not_found` without the volume or its snapshot `from`; `usage`; `exists`.
   */
  async refuseInvalidUpdate(from: string): Promise<void> {
    const { volume, snapshot } = this.target
    const snapshots = (await this.find())?.snapshots
    if (!snapshots?.includes(from)) {
      const missing = snapshots ? `snapshot ${volume}@${from}` : `volume ${volume}`
      throw new ShoalError('not_found', `${missing} does not exist`, {
        why: '--from names the snapshot that an earlier import has taken with --snapshot',
        next: snapshots
          ? `see "shoal snapshot list ${volume}"; if nothing has used the volume since its import: shoal snapshot create ${volume}@${from}`
          : 'check the name, or omit --from to create the volume',
      })
    }
    if (snapshot === undefined || !snapshots.includes(checkName('snapshot', snapshot))) return
    throw new ShoalError('exists', `snapshot ${volume}@${snapshot} already exists`, {
      next: 'choose another name for --snapshot',
    })
  }

  /** Creates an empty volume for a disk of `diskBytes`. `mark` is the value of its `importLabel`. */
  createUnfinished(name: string, diskBytes: number, mark: string): Promise<Volume> {
    const { policy, block_size, encrypt } = this.target
    const size = volumeSizeFor(diskBytes, block_size)
    const labels = { [importLabel]: mark, [originLabel]: imageOrigin }
    const body = { name, size, policy, block_size, encrypt, labels, if_absent: false }
    return this.#api.call('volume.create', { body })
  }

  /** Sets the `importLabel` of the volume, which has its final name and the ID `ifId`. Null removes it. */
  async setMark(ifId: number, mark: string | null): Promise<void> {
    const body = { labels: { [importLabel]: mark } }
    await this.#api.call('volume.label', { params: { name: this.target.volume }, body, ifId })
  }

  /** Records that the new volume holds an image, unless it has that record since its creation. */
  async recordOrigin(): Promise<void> {
    const volume = await this.find()
    if (!volume || originLabel in volume.labels) return
    const body = { labels: { [originLabel]: imageOrigin } }
    await this.#api.call('volume.label', { params: { name: volume.name }, body, ifId: volume.id })
  }

  /** Records the checksum of the image that the volume now holds, or removes that of an earlier one. */
  async recordChecksum(checksum: string | undefined): Promise<void> {
    const hex = checksum === undefined ? null : parseChecksum(checksum).hex
    const volume = await this.find()
    if (!volume || (volume.labels[checksumLabel] ?? null) === hex) return
    const body = { labels: { [checksumLabel]: hex } }
    await this.#api.call('volume.label', { params: { name: volume.name }, body, ifId: volume.id })
  }

  /**
   * Creates the volume from an image, or continues an import that has failed. The data goes to the volume
   * `NAME.partial`, which stays after a failure unless it has filled the cluster.
   * @returns Whether an earlier import was continued.
   * @throws ShoalError `exists` if that volume has other settings; `busy`; the errors of `ImageCopy`.
   */
  async importResumably(image: Image, options: CopyOptions): Promise<boolean> {
    const { volume, snapshot } = this.target
    const name = partialName(volume)
    const earlier = await this.find(name)
    if (earlier) refuseOtherImport(earlier, image.size, this.target)
    const { id: ifId } = earlier ?? (await this.createUnfinished(name, image.size, volume))
    try {
      await continueImport(this.#api, { volume: name, snapshot }, async exported => {
        const copy = new ImageCopy(image, exported, progressOf(options))
        await (earlier ? copy.resume() : copy.fill())
        await check(copy, image, options)
      })
    } catch (thrown) {
      if (hasCode(thrown, 'busy')) throw thrown
      if (!hasCode(thrown, 'no_space')) throw withPartialAdvice(toShoalError(thrown), name)
      await this.#api.call('volume.delete', { params: { name }, query: { purge: true }, ifId })
      throw thrown
    }
    return earlier !== undefined
  }

  /**
   * Imports an image as if it were a stream, which the daemon undoes unless it completes. With the snapshot
   * `from`, it writes only the differences to the existing volume, which must still equal that snapshot.
   * @throws ShoalError as the route `transfer.receive` and `ImageCopy` do.
   */
  async importAtomically(image: Image, from: string | null, options: CopyOptions): Promise<void> {
    const existing = from === null ? undefined : await this.find()
    // Release 1.2 rounded every import up to 4 KiB.
    if (existing && existing.size > volumeSizeFor(image.size, 4096)) {
      throw new ShoalError(
        'conflict',
        `${image.title} is smaller than the volume ${existing.name}`,
        {
          next: 'check that it is the same disk; if it has shrunk, import it into a new volume',
        },
      )
    }
    await this.#asStream(image.size, from, body =>
      writeToExport(this.#api, body, async exported => {
        const copy = new ImageCopy(image, exported, progressOf(options))
        if (from === null) await copy.fill()
        else if (options.changes) await copyRanges(image, exported, options)
        else await copy.update()
        await check(copy, image, options)
      }),
    )
  }

  /**
   * Creates the volume from `size` bytes on standard input, as `receiveImage` does.
   * @throws ShoalError `io` if the volume differs from those bytes. It has then been deleted.
   */
  importInput(
    size: number,
    checkStart: (container: string | undefined) => void,
    { verifies, showsProgress }: CopyOptions,
  ): Promise<void> {
    return this.#asStream(size, null, async body => {
      const digest = await receiveImage(this.#api, body, checkStart, showsProgress)
      if (verifies) await this.#refuseOtherDigest(body.to, digest)
    })
  }

  /** Reads a snapshot of the new volume back, and deletes the volume unless it has the `expected` digest. */
  async #refuseOtherDigest(snapshot: string, expected: string): Promise<void> {
    const name = this.target.volume
    const ifId = (await this.find())?.id
    const input = { params: { name: `${name}@${snapshot}` }, query: { raw: false } }
    const { digest } = await this.#api.call('snapshot.digest', input).catch(thrown => {
      const { code, message } = toShoalError(thrown)
      throw new ShoalError(code, `${name} was imported, but could not be compared`, {
        why: message,
        next: `"shoal snapshot send ${name}@${snapshot} --digest" must print ${expected}`,
      })
    })
    if (digest === expected) return
    await this.#api.call('volume.delete', { params: { name }, query: { purge: true }, ifId })
    throw new ShoalError('io', `${name} differed from the input, and was deleted`, {
      next: 'check "shoal status" and the memory of this machine, and import the image again',
    })
  }

  /** Calls `receive` with the header of a stream, and deletes its end snapshot unless that is wanted. */
  async #asStream(
    size: number,
    from: string | null,
    receive: (body: Contract['transfer.receive']['body']) => Promise<void>,
  ): Promise<void> {
    const { snapshot, ...target } = this.target
    const to = snapshot ?? (from === 'import' ? 'import-2' : 'import')
    await receive({ ...target, from, to, identities: null, size })
    if (snapshot === undefined) await this.#deleteSnapshot(`${target.volume}@${to}`)
  }

  async #deleteSnapshot(name: string): Promise<void> {
    const body = { snapshots: [name], force: false, dry_run: false }
    await this.#api.call('snapshot.delete', { body })
  }
}

async function check(copy: ImageCopy, image: Image, options: CopyOptions): Promise<void> {
  if (options.verifies) await copy.verify({ hasChangeList: options.changes !== undefined })
  await image.guard.refuseChanged()
}

/** Copies only these ranges of an image, which must have a `rawPath`. */
async function copyRanges(image: Image, target: CopyTarget, options: CopyOptions): Promise<void> {
  // The addon reads through the page cache, which for a device can be outdated. This empties that cache.
  await runOrThrow('dd', `if=${image.rawPath}`, 'iflag=nocache', 'count=0', 'status=none')
  await using file = await open(image.rawPath!)
  await copyImageRanges(file.fd, options.changes!, target, options.showsProgress ? 'update' : null)
}

/** Returns where a command shows the progress of an import. */
export function progressOf({ showsProgress }: CopyOptions): ProgressSink | null {
  return showsProgress ? label => new Progress(label, 'bytes') : null
}

function withPartialAdvice({ code, message, why, next, data }: ShoalError, name: string) {
  const advice = `it then continues in ${name}; to give up instead: shoal volume delete ${name}`
  const parts = { why, next: `${next ?? 'run the command again'}; ${advice}` }
  return new ShoalError(code, message, { ...parts, data: { ...data, partial: name } })
}
