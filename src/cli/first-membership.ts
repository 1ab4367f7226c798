// The steps that `cluster init` and `cluster join` share: recognizing a peer that is a member already,
// and giving a new member its disks.

import { Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { hasDiskSize } from '../common/disk-size.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { differentError } from '../common/if-absent.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import { parseSize } from '../common/units.ts'
import {
  addDisk,
  type Disk,
  ensureDefaultPolicy,
  formatAddedDisk,
  formatAdditionConsequences,
  type NewDisk,
} from './add-disks.ts'
import { confirmFlags } from './base-command.ts'
import { describeRisks, tryForecast } from './change-command.ts'
import { type ConfirmValues, confirm } from './confirm.ts'
import { type Forecast, formatEffects } from './format/placement.ts'
import { hasCode } from './repeatable.ts'

/** The flags that `cluster init` and `cluster join` share. */
export const membershipFlags = {
  ...confirmFlags,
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
  wipe: Flags.boolean({
    description: 'destroy the contents of each --disk; confirm with their paths, joined by commas',
    dependsOn: ['disk'],
  }),
  'if-absent': Flags.boolean({
    description: 'succeed if this peer is a member already, and add only the disks that it lacks',
  }),
}

/** The parsed values of `membershipFlags`. */
export interface MembershipValues extends ConfirmValues {
  disk?: string[] | undefined
  'disk-size'?: string | undefined
  wipe?: boolean | undefined
  'if-absent'?: boolean | undefined
}

/**
 * Returns the cluster of which this peer is a member, or undefined if there is none.
 * @throws ShoalError `exists` if there is one, and `--if-absent` is missing; `conflict` on a clone.
 */
export async function findMembership(api: ApiClient, flags: MembershipValues) {
  const cluster = await api.call('cluster.show').catch(thrown => {
    if (hasCode(thrown, 'no_cluster')) return undefined
    throw thrown
  })
  if (!cluster) return undefined
  const { reasons } = await api.call('status.show')
  const clone = reasons.find(one => one.code === 'peer_cloned')
  if (clone) throw new ShoalError('conflict', clone.message, { next: clone.next ?? undefined })
  if (flags['if-absent']) return cluster
  throw otherClusterError(cluster, 'to accept that, add --if-absent')
}

/** Returns the error for a peer that belongs to `cluster`. */
export function otherClusterError(cluster: { name: string }, advice: string): ShoalError {
  return new ShoalError('exists', `this peer already belongs to a cluster, ${cluster.name}`, {
    next: `${advice}; a peer that was removed must first run: shoal cluster leave`,
  })
}

/** Describes the cluster that this peer already belongs to, in the form of the reply to a join. */
export async function describeMembership(
  api: ApiClient,
  { id, peer }: Reply<'cluster.show'>,
): Promise<Reply<'cluster.join'>> {
  const { id: peer_id } = await api.call('peer.show', { params: { name: peer } })
  return { cluster_id: id, peer_id, peer }
}

/**
 * Returns the disks that the flags name and this peer lacks, after checking that each can be added.
 * Call it before the peer becomes a member, so that a mistyped path changes nothing and wastes no token.
 * @throws ShoalError as `disk add` would.
 */
export async function checkFirstDisks(
  api: ApiClient,
  flags: MembershipValues,
  isMember: boolean,
): Promise<NewDisk[]> {
  const size = flags['disk-size'] === undefined ? null : parseSize(flags['disk-size'])
  const named = [...new Set(flags.disk)]
  const wanted: NewDisk[] = []
  for (const path of named) {
    const [present] = isMember ? await api.call('disk.find', { query: { path } }) : []
    if (present && !hasDiskSize(present.size, size))
      throw differentError(`the disk ${path}`, 'size')
    if (present) continue
    const disk = { path, size, class: null, wipe: false }
    await api.call('disk.check_add', { body: { path, size } }).catch(thrown => {
      const error = toShoalError(thrown)
      const { code, message, why, data } = error
      if (!flags.wipe || !data?.found)
        throw new ShoalError(code, message, { why, next: firstDiskAdvice(error), data })
      disk.wipe = true
    })
    wanted.push(disk)
  }
  const wiped = wanted.filter(one => one.wipe).map(one => one.path)
  if (wiped.length > 0)
    await confirm(`destroy the contents of ${wiped.join(' and ')}`, named.join(), flags)
  return wanted
}

const storeAdvice = [
  'nothing was changed',
  'to keep the data of the disk, join without --disk, and then run: shoal disk add PATH --existing',
  'if its cluster has no server left: shoal cluster recover --help',
  "to destroy the disk's contents, add --wipe",
].join('; ')

/** Returns the advice for a disk that was named with `--disk` instead of `shoal disk add`. */
function firstDiskAdvice({ next, data }: ShoalError): string | null {
  const found = data?.found as { store_uuid?: string; is_cache?: boolean } | null | undefined
  // After a reinstall, the disk may hold the last replicas, and this peer cannot tell before it joins.
  if (found?.store_uuid && !found.is_cache) return storeAdvice
  if (found) return "nothing was changed; to destroy the disk's contents, add --wipe"
  if (data?.no_such_disk)
    return 'list the available devices: shoal disk scan; to create a file, give its size: --disk-size 10GiB'
  return next
}

/**
 * Adds the disks of a new member, and the default policy. `note` receives a line per disk, and then
 * the forecast. Its effects compare the cluster before the first disk with that after the last one.
 * @throws ShoalError `confirmation_required` at a disk that would worsen existing volumes.
 */
export async function addFirstDisks(
  api: ApiClient,
  wanted: readonly NewDisk[],
  note: (text: string) => void,
): Promise<{ disks: Disk[]; forecast: Forecast | null }> {
  const disks: Disk[] = []
  let forecast: Forecast | null = null
  for (const disk of wanted) {
    const { path, size, wipe } = disk
    const change = { type: 'disk_add_path', path, size, class: null, wipe } as const
    const plan = await tryForecast(api, change).catch(() => null)
    const risks = describeRisks(plan)
    if (risks.length > 0) {
      note(`this peer is now a member, but ${path} and the disks after it were not added`)
      const flags = `${size === null ? '' : ` --size ${size}`}${wipe ? ' --wipe' : ''}`
      throw new ShoalError('confirmation_required', `adding ${path} would ${risks.join('; ')}`, {
        next: `see all effects, and then add it: shoal disk add ${shellQuote(path)}${flags} --dry-run`,
      })
    }
    const added = await addDisk(api, disk).catch(thrown => {
      note('this peer is now a member; add its remaining disks with: shoal disk add DEV')
      throw thrown
    })
    for (const one of added) note(formatAddedDisk(one))
    disks.push(...added)
    forecast = plan && startingFrom(forecast, plan)
  }
  if (disks.length > 0) await ensureDefaultPolicy(api, note)
  if (forecast?.effects.length) note(formatEffects(forecast))
  for (const line of formatAdditionConsequences(forecast)) note(line)
  return { disks, forecast }
}

/**
 * Returns the forecast `later`, but with each policy's starting point taken from the forecast
 * `earlier`, so that it shows the combined effect of both changes.
 */
function startingFrom(earlier: Forecast | null, later: Forecast): Forecast {
  const effects = later.effects.map(effect => {
    const { before } = earlier?.effects.find(one => one.policy === effect.policy) ?? effect
    return { ...effect, before }
  })
  return { ...later, effects }
}
