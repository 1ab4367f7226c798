// Waits for the stores to finish a request for compression. Its task and restores use it.
import { sleep } from './clock.ts'

const pollMs = 100
/**
 * The number of queries in a row that a disk may miss before it is no longer waited for. A busy
 * disk can miss a few.
 */
const silentPollsMax = 50

/** The IDs of the disks that have not finished, and of those that have not replied. */
interface Progress {
  pending_disks: number[]
  silent_disks: number[]
}

/** Repeats `query` until each disk has finished or stays silent. Returns the last progress. */
export async function untilCompressed<P extends Progress>(
  first: P,
  query: () => Promise<P>,
): Promise<P> {
  let progress = first
  let silentPolls = 0
  while (progress.pending_disks.length > 0 || progress.silent_disks.length > 0) {
    silentPolls = progress.pending_disks.length > 0 ? 0 : silentPolls + 1
    if (silentPolls > silentPollsMax) break
    await sleep(pollMs)
    progress = await query()
  }
  return progress
}
