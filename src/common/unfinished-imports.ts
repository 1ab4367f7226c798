// Keeps the volume of an import or of a stream from being used or copied before it is complete
// (docs/internals/imports.md). A label marks such a volume, so the mark outlives the peer that fills it.
import { ShoalError } from './errors.ts'
import { importLabel, liveCopyPrefix, liveSwitchPrefix } from './labels.ts'
import { nameLengthMax } from './names.ts'

const partialSuffix = '.partial'

/** The value of the mark while an incremental stream changes an existing volume. */
export const streamMark = 'stream:incremental'

/** A volume, as the cluster state or the API has it. */
interface Labelled {
  name: string
  labels: Record<string, string | undefined>
}

/** Returns the name that the volume `name` has until its import is complete. */
export function partialName(name: string): string {
  return name.slice(0, nameLengthMax - partialSuffix.length) + partialSuffix
}

/** Returns whether something is filling a volume, or was interrupted while it did. */
export function isMarkedIncomplete({ labels }: Labelled): boolean {
  return labels[importLabel] !== undefined && !labels[importLabel].startsWith(liveSwitchPrefix)
}

/** Returns whether a marked volume is a new one, which has never been complete. */
export function isUnfinishedImport(volume: Labelled): boolean {
  return isMarkedIncomplete(volume) && volume.labels[importLabel] !== streamMark
}

/** Returns whether a volume is the target of a live move, which attaches it as a driver does. */
export function isMoveTarget({ labels }: Labelled): boolean {
  return labels[importLabel]?.startsWith(liveCopyPrefix) ?? false
}

/** @throws ShoalError `busy` if the volume is marked as incomplete. */
export function refuseIncomplete(volume: Labelled): void {
  if (!isMarkedIncomplete(volume)) return
  const mark = volume.labels[importLabel]!
  if (mark === streamMark) {
    const { name } = volume
    throw new ShoalError('busy', `${name} is incomplete`, {
      why: 'it is receiving a stream, or that was interrupted and has not been undone',
      next: `wait; if it stays incomplete, roll it back with --no-undo, then: shoal volume label ${name} --remove ${importLabel}`,
    })
  }
  const isMove = isMoveTarget(volume)
  throw new ShoalError('busy', `${volume.name} is incomplete`, {
    why: isMove
      ? 'the disk of a libvirt domain is moving to it, or that move was killed'
      : 'an import or a stream is filling it, or was interrupted',
    next: `wait for "shoal volume import ${isMove ? volume.name : mark}", or run it again`,
  })
}

/** What an import states about its new volume. A null `policy` and an absent `encrypt` accept any. */
export interface ImportSettings {
  volume: string
  policy: string | null
  block_size: 512 | 4096
  encrypt?: boolean | undefined
}

/** Returns the size of a volume with logical blocks of `blockSize` for a disk of `size` bytes. */
export function volumeSizeFor(size: number, blockSize: number): number {
  return Math.ceil(size / blockSize) * blockSize
}

/**
 * Checks that the import of a disk of `diskBytes` can continue in the existing volume `partial`.
 * @throws ShoalError `exists`.
 */
export function refuseOtherImport(
  partial: Labelled & { size: number; policy: string; block_size: number; encrypted: boolean },
  diskBytes: number,
  wanted: ImportSettings,
): void {
  if (partial.labels[importLabel] !== wanted.volume) {
    throw new ShoalError('exists', `volume ${partial.name} already exists`, {
      why: `an import uses that name until ${wanted.volume} is complete`,
      next: 'rename that volume, or choose another name',
    })
  }
  const differences = {
    size: partial.size !== volumeSizeFor(diskBytes, partial.block_size),
    policy: wanted.policy !== null && partial.policy !== wanted.policy,
    'block size': partial.block_size !== wanted.block_size,
    encryption: wanted.encrypt !== undefined && partial.encrypted !== wanted.encrypt,
  }
  const differing = Object.entries(differences).find(([, differs]) => differs)
  if (!differing) return
  const message = `the unfinished import ${partial.name} has another ${differing[0]}`
  throw new ShoalError('exists', message, {
    next: `repeat the command that began it, or delete it: shoal volume delete ${partial.name}`,
  })
}
