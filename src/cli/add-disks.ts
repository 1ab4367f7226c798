// The steps that `disk add`, `cluster init --disk` and `cluster join --disk` share: adding a disk
// with a progress bar, creating the default policy, and suggesting the next step.
import type { ApiClient, CallInput } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { defaults } from '../common/defaults.ts'
import { disksOnDriveOf } from '../common/drive-labels.ts'
import { formatSize } from '../common/units.ts'
import { withFileProgress } from './file-progress.ts'
import { type Forecast, formatConsequences } from './format/placement.ts'

/** The parameters of a new disk. */
export type NewDisk = NonNullable<CallInput<'disk.add'>['body']>
/** A disk as the API shows it. */
export type Disk = Reply<'disk.add'>

/**
 * Adds a disk and shows its progress. A new file is written in full, which can take a long time.
 * Returns the disk, or all disks into which its drive was divided.
 */
export async function addDisk(api: ApiClient, body: NewDisk): Promise<Disk[]> {
  const first = await withFileProgress(api, body.path, api.call('disk.add', { body }))
  if (first.path === body.path || body.existing) return [first]
  const all = await api.call('disk.list')
  return disksOnDriveOf(all, all.find(one => one.id === first.id)!)
}

/** Formats the line that reports a new disk. */
export function formatAddedDisk({ id, path, peer, size, class: kind }: Disk): string {
  return `added disk ${id}: ${path} on ${peer} (${formatSize(size)}, ${kind})`
}

/** Returns what the cluster does once the disk of `plan` is added. `ensureDefaultPolicy` reports a first policy. */
export function formatAdditionConsequences(plan: Forecast | null): string[] {
  const hadPolicy = plan?.effects?.some(effect => effect.before.members > 0)
  return plan && hadPolicy ? formatConsequences(plan) : []
}

/** Creates the default policy if there is none. A failure is left to the first `volume create`. */
export async function ensureDefaultPolicy(api: ApiClient, note: (text: string) => void) {
  const created = await api.call('policy.create_default').catch(() => null)
  if (!created) return
  const several = `${created.width} replicas${created.failure_domain === 'disk' ? ' on different disks' : ''}`
  const replicas = created.width === 1 ? '1 replica and no redundancy' : several
  const growth = `; it grows to ${defaults.copies} replicas as peers with disks are added`
  note(
    `created policy ${created.name} with ${replicas}${created.width < defaults.copies ? growth : ''}`,
  )
}

/** Returns the step that follows a new disk. It never fails, because the disk has been added. */
export async function stepAfterDisk(api: ApiClient): Promise<string> {
  const policies = await api.call('policy.list').catch(() => [])
  // The forecast has said whether data moves.
  if (policies.some(policy => policy.volumes > 0)) return 'see the space of each policy: shoal df'
  const policy = policies.find(one => one.name === defaults.policyName) ?? policies[0]
  if (!policy) return 'shoal status'
  const choice = policy.name === defaults.policyName ? '' : ` --policy ${policy.name}`
  return `create a volume: shoal volume create NAME --size 10GiB${choice}`
}
