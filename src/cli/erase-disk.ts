// The checks and the work of `shoal disk erase`. The addon holds the disk exclusively and overwrites it.
// A daemon is not needed, but one that runs is asked whether its cluster still has the disk.
import { existsSync, statSync } from 'node:fs'
import type { ApiClient } from '../api/client.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { readSignature } from '../disk/contents.ts'
import { forgetPartitions, ownPartitionsOf } from '../disk/divided-drive.ts'
import { type Eraser, inspectDisk, native } from '../native.ts'
import { hasCode } from './repeatable.ts'
import { withProgress } from './transfer.ts'

/** A disk that may be erased. `size` is in bytes, and `contents` describes what would be lost. */
export interface Erasable {
  size: number
  contents: string
  erase: (showsProgress: boolean) => Promise<void>
}

/** What blkid calls the first block of a store, which a damaged one may still have. */
const protectiveTable = 'PMBR'

/**
 * Opens a disk of this machine for its erasure. On a drive that Shoal has divided, each partition must
 * pass the checks.
 * @throws ShoalError `not_found`; `busy` if it is in use; `refused` if other software has written it,
 *   or the cluster of this peer still has it.
 */
export async function openForErasure(api: ApiClient, path: string): Promise<Erasable> {
  const { Eraser } = native()
  const isDevice = existsSync(path) && statSync(path).isBlockDevice()
  const partitions = (isDevice && (await ownPartitionsOf(path))) || []
  const parts: string[] = []
  // The kernel lets a process hold either the drive or its partitions, so those come first.
  for (const partition of partitions)
    parts.push(`in ${partition} ${await check(api, partition, open(partition, inspectDisk))}`)
  const eraser = open(path, one => new Eraser(one))
  const contents = parts.length > 0 ? parts.join('; ') : await check(api, path, eraser.content())
  const erase = async (showsProgress: boolean) => {
    await withProgress(eraser.erase(), eraser, showsProgress ? `erasure of ${path}` : null).catch(
      ({ message }: Error) => {
        throw new ShoalError('io', `${path} was not erased completely: ${message}`, {
          next: "use the drive's own secure erase, or destroy the drive",
        })
      },
    )
    if (partitions.length > 0) await forgetPartitions(path)
  }
  return { size: eraser.content().size, contents, erase }
}

/** Describes what the erasure of one disk would destroy. @throws ShoalError `refused`. */
async function check(
  api: ApiClient,
  path: string,
  content: ReturnType<Eraser['content']>,
): Promise<string> {
  const { size, isHalfErased, clusterId, disk } = content
  // Some formats leave both ends of a disk empty. An erasure that has begun may not have reached them.
  const isUnlabelled = clusterId === undefined && !isHalfErased
  const signature = isUnlabelled ? await readSignature(path) : null
  const foreign = content.foreign ?? (signature === protectiveTable ? null : signature) ?? undefined
  // The size counts whole blocks, so a short file has neither been inspected nor would it be overwritten.
  if (foreign !== undefined || size === 0) {
    throw new ShoalError('refused', `${path} is not a disk of Shoal`, {
      why: size === 0 ? 'it is smaller than a block' : `it holds ${foreign}`,
      next: 'check the path; to erase it anyway, use shred or blkdiscard',
    })
  }
  const unlabelled = isHalfErased
    ? 'data whose erasure was interrupted'
    : 'no label, but may still hold data, like a removed disk'
  return clusterId === undefined ? unlabelled : describe(api, clusterId, disk!)
}

/** Returns the result of `opener`, and explains its failure. */
function open<T>(path: string, opener: (path: string) => T): T {
  if (!existsSync(path))
    throw new ShoalError('not_found', `${path} does not exist`, { next: 'shoal disk scan' })
  try {
    return opener(path)
  } catch (thrown) {
    const why = (thrown as Error).message
    if (!/busy/.test(why))
      throw new ShoalError('io', `cannot open ${path}`, {
        why,
        next: 'check the path, and run this as root',
      })
    throw new ShoalError('busy', `${path} is in use`, {
      next: 'drain and remove the disk first; to give up the whole cluster, stop the daemon',
    })
  }
}

async function describe(api: ApiClient, clusterId: string, disk: number): Promise<string> {
  const cluster = await api.call('cluster.show').catch(thrown => {
    if (hasCode(thrown, 'unreachable', 'no_cluster')) return undefined
    throw toShoalError(thrown)
  })
  if (cluster?.id.replaceAll('-', '') !== clusterId)
    return `disk ${disk} of cluster ${clusterId.slice(0, 8)}, which may still need it`
  const found = (await api.call('disk.list')).find(one => one.id === disk)
  if (!found || (found.state === 'out' && found.groups === 0))
    return `the former disk ${disk} of cluster ${cluster.name}`
  throw new ShoalError('refused', `this is disk ${disk} of cluster ${cluster.name}`, {
    why: `it is ${found.state}, and ${found.groups} placement groups have a replica on it`,
    next: `remove it from the cluster, and wait until it is no longer listed: shoal disk remove ${disk}`,
  })
}
