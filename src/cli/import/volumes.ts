// The ways in which an import fills a volume. A new volume gets its name only when it is complete, and an
// existing one is rolled back if its update fails (decision 0179).

import type { ApiClient } from '../../api/client.ts'
import type { Contract, Reply } from '../../api/contract.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { importLabel } from '../../common/labels.ts'
import { checkName, checkNewVolumeName } from '../../common/names.ts'
import { hasCode, unlessAbsent } from '../repeatable.ts'
import { continueImport, writeToExport } from '../transfer.ts'
import { ImageCopy } from './copy.ts'
import type { Image } from './image.ts'

const blockBytes = 4096
const partialSuffix = '.partial'
const nameLengthMax = 63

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
}

/** Returns the size of the volume for a disk of `size` bytes. */
export function volumeSizeFor(size: number): number {
  return Math.ceil(size / blockBytes) * blockBytes
}

/** Returns the volume, or undefined if there is none of this name. */
export function findVolume(api: ApiClient, name: string): Promise<Volume | undefined> {
  const query = { usage: false, current: true }
  return unlessAbsent(api.call('volume.show', { params: { name }, query }))
}

/**
 * Checks the names of a new volume, before an import spends time on its source.
 * @throws ShoalError `usage` for an invalid name; `exists`.
 */
export async function refuseTaken(api: ApiClient, { volume, snapshot }: ImportTarget) {
  if (snapshot !== undefined) checkName('snapshot', snapshot)
  if (!(await findVolume(api, checkNewVolumeName(volume)))) return
  throw new ShoalError('exists', `volume ${volume} already exists`, {
    next: 'choose another name; to update an earlier import, name its snapshot with --from',
  })
}

/**
 * Creates a volume from an image, or continues an import that has failed. The data goes to the volume
 * `NAME.partial`, which stays after a failure unless it has filled the cluster.
 * @returns Whether an earlier import was continued.
 * @throws ShoalError `exists` if that volume has other settings; `busy`; the errors of `ImageCopy`.
 */
export async function importResumably(
  api: ApiClient,
  image: Image,
  target: ImportTarget,
  options: CopyOptions,
): Promise<boolean> {
  const name = target.volume.slice(0, nameLengthMax - partialSuffix.length) + partialSuffix
  const earlier = await findVolume(api, name)
  if (earlier) refuseOtherImport(earlier, image, target)
  const { id: ifId, snapshots } = earlier ?? (await createPartial(api, name, image, target))
  try {
    await continueImport(api, name, async exported => {
      const copy = new ImageCopy(image, exported, options.showsProgress)
      await (earlier ? copy.resume() : copy.fill())
      await check(copy, image, options)
    })
  } catch (thrown) {
    if (hasCode(thrown, 'busy')) throw thrown
    if (!hasCode(thrown, 'no_space')) throw withPartialAdvice(toShoalError(thrown), name)
    await api.call('volume.delete', { params: { name }, query: { purge: true }, ifId })
    throw thrown
  }
  if (target.snapshot !== undefined) {
    const snapshot = `${name}@${target.snapshot}`
    // An attempt that was interrupted just before the rename may have read other content.
    if (snapshots.includes(target.snapshot)) await deleteSnapshot(api, snapshot)
    const body = { snapshots: [snapshot], keep_ms: null, lock_ms: null, freeze: false }
    await api.call('snapshot.create', { body })
  }
  await api.call('volume.rename', { params: { name }, body: { name: target.volume }, ifId })
  const labels = { [importLabel]: null }
  await api.call('volume.label', { params: { name: target.volume }, body: { labels }, ifId })
  return earlier !== undefined
}

/**
 * Imports an image as if it were a stream, which the daemon undoes unless it completes. With the snapshot
 * `from`, it writes only the differences to an existing volume, which must still equal that snapshot.
 * @throws ShoalError as the route `transfer.receive` and `ImageCopy` do.
 */
export async function importAtomically(
  api: ApiClient,
  image: Image,
  target: ImportTarget,
  from: string | null,
  options: CopyOptions,
): Promise<void> {
  const existing = from === null ? undefined : await findVolume(api, target.volume)
  if (existing && existing.size > volumeSizeFor(image.size)) {
    throw new ShoalError('conflict', `${image.title} is smaller than the volume ${existing.name}`, {
      next: 'check that it is the same disk; if it has shrunk, import it into a new volume',
    })
  }
  await asStream(api, target, image.size, from, body =>
    writeToExport(api, body, async exported => {
      const copy = new ImageCopy(image, exported, options.showsProgress)
      await (from === null ? copy.fill() : copy.update())
      await check(copy, image, options)
    }),
  )
}

/** Calls `receive` with the header of a stream, and deletes its end snapshot unless that is wanted. */
export async function asStream(
  api: ApiClient,
  { snapshot, ...target }: ImportTarget,
  size: number,
  from: string | null,
  receive: (body: Contract['transfer.receive']['body']) => Promise<void>,
): Promise<void> {
  const to = snapshot ?? (from === 'import' ? 'import-2' : 'import')
  await receive({ ...target, from, to, identities: null, size })
  if (snapshot === undefined) await deleteSnapshot(api, `${target.volume}@${to}`)
}

async function check(copy: ImageCopy, image: Image, { verifies }: CopyOptions): Promise<void> {
  if (verifies) await copy.verify()
  await image.guard.refuseChanged()
}

function createPartial(api: ApiClient, name: string, image: Image, target: ImportTarget) {
  const { volume, policy, block_size, encrypt } = target
  const [size, labels] = [volumeSizeFor(image.size), { [importLabel]: volume }]
  const body = { name, size, policy, block_size, encrypt, labels, if_absent: false }
  return api.call('volume.create', { body })
}

function refuseOtherImport(partial: Volume, image: Image, target: ImportTarget): void {
  if (partial.labels[importLabel] !== target.volume) {
    throw new ShoalError('exists', `volume ${partial.name} already exists`, {
      why: `an import uses that name until ${target.volume} is complete`,
      next: 'rename that volume, or choose another name',
    })
  }
  const differences = {
    size: partial.size !== volumeSizeFor(image.size),
    policy: target.policy !== null && partial.policy !== target.policy,
    'block size': partial.block_size !== target.block_size,
    encryption: target.encrypt !== undefined && partial.encrypted !== target.encrypt,
  }
  const differing = Object.entries(differences).find(([, differs]) => differs)
  if (!differing) return
  throw new ShoalError(
    'exists',
    `the unfinished import ${partial.name} has another ${differing[0]}`,
    {
      next: `repeat the command that began it, or delete it: shoal volume delete ${partial.name}`,
    },
  )
}

function withPartialAdvice({ code, message, why, next, data }: ShoalError, name: string) {
  const advice = `it then continues in ${name}; to give up instead: shoal volume delete ${name}`
  const parts = { why, next: `${next ?? 'run the command again'}; ${advice}` }
  return new ShoalError(code, message, { ...parts, data: { ...data, partial: name } })
}

async function deleteSnapshot(api: ApiClient, name: string): Promise<void> {
  await api.call('snapshot.delete', { body: { snapshots: [name], force: false, dry_run: false } })
}
