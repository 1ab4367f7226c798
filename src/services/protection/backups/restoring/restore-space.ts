// Refuses a restore that cannot fit. It would otherwise fill the pool, stall the writes of all other
// volumes, and do so again whenever space is freed.
import { ShoalError } from '../../../../common/errors.ts'
import { formatSize } from '../../../../common/units.ts'
import type { SiteContext } from '../../jobs/job.ts'
import type { Chain } from '../format/archive.ts'

/**
 * Checks a lower bound of the space that a restore takes: the data of the largest backup of its chain. For a
 * volume that `isCompressed`, and for a backup of release 1.0, that is the size of its objects.
 * @throws ShoalError `no_space`.
 */
export async function refuseOversized(
  context: Pick<SiteContext, 'availableBytes'>,
  { links, isComplete }: Pick<Chain, 'links' | 'isComplete'>,
  { name, policy, isCompressed }: { name: string; policy: string; isCompressed: boolean },
): Promise<void> {
  // It is unknown how much is left of a damaged backup.
  if (!isComplete) return
  const sizes = links.map(({ manifest }) => {
    const { stored_bytes, data_bytes = stored_bytes } = manifest!
    return isCompressed ? Math.min(stored_bytes, data_bytes) : data_bytes
  })
  const needed = Math.max(...sizes)
  const available = await context.availableBytes(policy)
  if (available === null || needed <= available) return
  throw new ShoalError('no_space', `the backup for ${name} does not fit into policy ${policy}`, {
    why: `it needs at least ${formatSize(needed)} beside the existing data, and ${formatSize(available)} are available`,
    next: 'add disks or free space (shoal df), or restore into a new volume with another --policy',
    data: { needed, available },
  })
}
