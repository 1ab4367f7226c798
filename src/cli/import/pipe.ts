// Imports a raw image from standard input. The addon turns it into a stream, so this works on any machine
// and needs no QEMU. A pipe cannot be read twice, so the volume is compared with a digest of the input,
// and the import cannot be resumed.

import { isatty } from 'node:tty'
import { ShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'
import { isPacking } from '../../images/image.ts'
import { isInvalidStream } from '../transfer.ts'
import type { CopyOptions, Destination } from './destination.ts'

/**
 * Returns the size of the image on standard input, in bytes. A pipe that breaks looks like one that has
 * ended, so the operator must give the size.
 * @throws ShoalError `usage`.
 */
export function pipedSize(format: string | undefined, size: string | undefined): number {
  if (format !== undefined && format !== 'raw') {
    throw new ShoalError('usage', `a ${format} image cannot be read from a pipe`, {
      next: 'save it in a file, and import that',
    })
  }
  if (size === undefined || isatty(0)) {
    throw new ShoalError(
      'usage',
      'an import from - needs a pipe, and the exact --size of the image',
      {
        why: 'nothing else tells a complete image from one whose pipe has broken',
        next: 'get the size from "blockdev --getsize64 DEVICE", "stat -c %s FILE" or "xz --robot --list FILE"',
      },
    )
  }
  return parseSize(size)
}

/**
 * Creates a volume from `size` bytes. `isRaw` accepts input that looks like another format of images, and
 * with `isForced` also input that looks packed.
 */
export async function importPipe(
  destination: Destination,
  { size, isRaw, isForced }: { size: number; isRaw: boolean; isForced: boolean },
  options: CopyOptions,
): Promise<void> {
  const refuseContainer = (container: string | undefined) => {
    const needsForce = isPacking(container)
    if (container === undefined || (isRaw && (isForced || !needsForce))) return
    throw new ShoalError('bad_request', `the input is a ${container} file, not a raw image`, {
      next: `unpack it in the pipe, or import an image from a file; to import these bytes as they are, add --format raw${needsForce ? ' --force' : ''}`,
    })
  }
  await destination.importInput(size, refuseContainer, options).catch(thrown => {
    if (!isInvalidStream(thrown)) throw thrown
    throw new ShoalError('bad_request', thrown.message, {
      next: 'check --size and the command that writes to the pipe, and import the image again',
    })
  })
}
