// The steps that `disk add`, `cluster init --disk` and `cluster join --disk` share: adding a disk
// with a progress bar, creating the default policy, and suggesting the next step.
import { Flags } from '@oclif/core'
import type { ApiClient, CallInput } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { defaults } from '../common/defaults.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { formatSize, parseSize } from '../common/units.ts'
import { withFileProgress } from './file-progress.ts'

type NewDisk = NonNullable<CallInput<'disk.add'>['body']>
type Disk = Reply<'disk.add'>

/** The flags with which a new member is given its disks. */
export const firstDiskFlags = {
  disk: Flags.string({
    description: 'add this empty block device or file as a disk; may be repeated',
    helpValue: 'PATH',
    multiple: true,
    multipleNonGreedy: true,
  }),
  'disk-size': Flags.string({
    description: 'create each --disk as a file of this size',
    helpValue: 'SIZE',
    dependsOn: ['disk'],
  }),
}

/**
 * Returns the disks that `firstDiskFlags` name, after checking that each can be added. Call it
 * before the peer becomes a member, so that a mistyped path changes nothing and wastes no token.
 * @throws ShoalError as `disk add` would.
 */
export async function checkFirstDisks(
  api: ApiClient,
  flags: { disk?: string[] | undefined; 'disk-size'?: string | undefined },
): Promise<NewDisk[]> {
  const size = flags['disk-size'] === undefined ? null : parseSize(flags['disk-size'])
  const paths = [...new Set(flags.disk)]
  for (const path of paths) {
    await api.call('disk.check_add', { body: { path, size } }).catch(thrown => {
      const error = toShoalError(thrown)
      const { code, message, why, data } = error
      throw new ShoalError(code, message, { why, next: firstDiskAdvice(error), data })
    })
  }
  return paths.map(path => ({ path, size, class: null, wipe: false }))
}

/** Returns the advice for a disk that was named with `--disk` instead of `shoal disk add`. */
function firstDiskAdvice({ next, data }: ShoalError): string | null {
  if (data?.found)
    return `nothing was changed; to reuse the disk, run this command without it, and then ${next}`
  if (data?.no_such_disk)
    return 'list the available devices: shoal disk scan; to create a file, give its size: --disk-size 10GiB'
  return next
}

/** Adds the disks of a new member, and the default policy. `note` receives a line per disk. */
export async function addFirstDisks(
  api: ApiClient,
  wanted: readonly NewDisk[],
  note: (text: string) => void,
): Promise<Disk[]> {
  const added: Disk[] = []
  for (const disk of wanted) {
    const one = await addDisk(api, disk).catch(thrown => {
      note('this peer is now a member; add its remaining disks with: shoal disk add DEV')
      throw thrown
    })
    note(formatAddedDisk(one))
    added.push(one)
  }
  if (added.length > 0) await ensureDefaultPolicy(api, note)
  return added
}

/** Adds a disk and shows its progress. A new file is written in full, which can take a long time. */
export function addDisk(api: ApiClient, body: NewDisk): Promise<Disk> {
  return withFileProgress(api, body.path, api.call('disk.add', { body }))
}

/** Formats the line that reports a new disk. */
export function formatAddedDisk({ id, path, peer, size, class: kind }: Disk): string {
  return `added disk ${id}: ${path} on ${peer} (${formatSize(size)}, ${kind})`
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
  if (policies.some(policy => policy.volumes > 0))
    return 'follow the data that moves to the disk: shoal task show rebalance'
  const policy = policies.find(one => one.name === defaults.policyName) ?? policies[0]
  if (!policy) return 'shoal status'
  const choice = policy.name === defaults.policyName ? '' : ` --policy ${policy.name}`
  return `create a volume: shoal volume create NAME --size 10GiB${choice}`
}
