// Lets the control process use a voter's reserve on a full system disk (docs/internals/processes.md). The
// data process creates that file, and refills it.
import { stat, truncate } from 'node:fs/promises'

const releasedBytes = 2 ** 20

/** Runs `write`. If that finds no space, it releases a part of the file `reserve`, and runs it again. */
export async function withReserve(reserve: string, write: () => Promise<void>): Promise<void> {
  try {
    await write()
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code !== 'ENOSPC') throw thrown
    const { size } = await stat(reserve).catch(() => ({ size: 0 }))
    if (size === 0) throw thrown
    await truncate(reserve, Math.max(0, size - releasedBytes))
    await write()
  }
}
