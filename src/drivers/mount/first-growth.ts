// Holds a new mount back until a volume that grows by itself has room. The daemon enlarges only mounted
// volumes, and the first writer of a small one would otherwise fill it before that.
import type { Reply } from '../../api/contract.ts'
import { poll } from '../../common/clock.ts'
import { freeBytesMin } from '../../common/fill.ts'
import { mountAt } from '../../filesystems/mount-table.ts'
import { readUsage } from '../../filesystems/usage.ts'

/** The volume may be unable to grow, and is then used as it is. The status says why. */
const growthWaitMs = 10_000
const growthPollMs = 100

/** Waits a limited time for the file system at `dir` to grow, if it is short of space and its volume may grow. */
export async function awaitFirstGrowth(
  dir: string,
  showVolume: () => Promise<Reply<'volume.show'>>,
): Promise<void> {
  const mount = await mountAt(dir)
  const first = mount && !mount.isReadOnly && (await readUsage(mount))
  if (!first || first.freeBytes >= freeBytesMin) return
  // The mount has succeeded, so a failure to ask must not fail it.
  const volume = await showVolume().catch(() => null)
  if (!volume || (volume.settings.grow_to ?? 0) <= volume.size) return
  await poll(growthWaitMs, growthPollMs, async () => {
    const usage = await readUsage(mount)
    const hasGrown = (usage?.freeBytes ?? Infinity) > first.freeBytes
    return hasGrown || undefined
  })
}
