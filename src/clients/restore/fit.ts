// Predicts whether the volumes of a lost cluster fit into the new one together, for the dry run of a rebuild.
// The restore of each volume checks only that volume, against the space that is free when it starts.
import type { Api } from '../../api/client.ts'
import { toShoalError } from '../../common/errors.ts'
import { reservedRatio } from '../../common/pool-size.ts'
import { formatSize } from '../../common/units.ts'
import type { Backup } from '../../services/protection/backups/restore-choice.ts'
import type { PlacementStep } from '../apply/kind.ts'
import type { VolumeEntry } from '../apply/rebuild.ts'

/** A volume that the rebuild has yet to restore. */
export interface PlannedVolume extends VolumeEntry {
  name: string
  policy: string
  backup: Backup
}

/**
 * Returns a warning for each policy that cannot hold its `volumes`. `backups` are all those of the target,
 * and `newPolicies` the steps that create the policies which do not exist yet.
 */
export async function fitWarnings(
  api: Api,
  volumes: readonly PlannedVolume[],
  backups: readonly Backup[],
  newPolicies: readonly PlacementStep[],
): Promise<string[]> {
  const chains = Map.groupBy(backups, chainOf)
  const byName = new Map(backups.map(one => [one.name, one]))
  // Increments may overwrite one another, so only the largest backup is certain to be needed in full.
  const leastBytes = (backup: Backup, compress: boolean): number => {
    const links = chains.get(chainOf(backup))!.filter(one => one.sequence <= backup.sequence)
    const sizes = links.map(({ stored, data, builds_on }) => {
      const own = compress ? Math.min(stored ?? 0, data ?? Infinity) : (data ?? stored ?? 0)
      const image = byName.get(builds_on ?? '')
      return Math.max(own, image ? leastBytes(image, compress) : 0)
    })
    return Math.max(...sizes)
  }
  const bytesOf = ({ backup, thick, compress = false }: PlannedVolume) =>
    thick ? reservedRatio * (backup.size ?? 0) : leastBytes(backup, compress)
  const needs = [...Map.groupBy(volumes, one => one.policy)].map(([policy, members]) => {
    const bytes = members.reduce((sum, one) => sum + bytesOf(one), 0)
    return { policy, name: members[0]!.name, bytes }
  })
  if (needs.length === 0) return []
  // In the forecast, one thick volume stands for all the data of a policy.
  const standIns = needs.map(({ policy, name, bytes }): PlacementStep => {
    const size = Math.max(1, Math.round(bytes / reservedRatio))
    return { type: 'volume', name, policy, size, thick: true }
  })
  const change = { type: 'steps' as const, steps: [...newPolicies, ...standIns] }
  try {
    const { warnings } = await api.call('placement.plan', {
      body: { change, bytes_per_second: null },
    })
    return needs
      .filter(({ policy }) =>
        warnings.some(one => one.code === 'no_space' && one.subject === policy),
      )
      .map(
        ({ policy, bytes }) =>
          `the volumes of policy ${policy} have at least ${formatSize(Math.round(bytes))}, and will not all fit; add disks, or name the most urgent volumes with --first`,
      )
  } catch (thrown) {
    return [`it is unknown whether the volumes fit: ${toShoalError(thrown).message}`]
  }
}

function chainOf({ volume, chain }: Backup): string {
  return `${volume}/${chain}`
}
