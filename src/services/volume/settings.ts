// Where the cluster state keeps the settings of a volume (src/common/settings/volume.ts), who may
// change them, and how a new volume gets them. Creations, clones and restores share this.

import { checkCompressible } from '../../common/compressible.ts'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatLimits, limitsInForce } from '../../common/io-limits.ts'
import { type Caller, requireRole } from '../../common/roles.ts'
import { flagName, givenSettings } from '../../common/settings/table.ts'
import { type VolumeSettings, volumeSettings } from '../../common/settings/volume.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import { requireLevel } from '../../data/level.ts'
import {
  type ClusterState,
  isCompressed,
  isEncrypted,
  peerName,
  policyById,
  type VolumeRecord,
} from '../../data/state.ts'
import { type Commit, createdId, createdIds, type Decide } from '../../data/transaction.ts'
import { activations } from '../../state/documents/activations.ts'
import {
  growthLimitOf,
  growthLimits,
  restrictedUserOf,
} from '../../state/documents/growth-limits.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { SettingStore } from '../../state/setting-store.ts'
import { volumeSpaceLimits } from '../cluster/capacity/space-limits.ts'
import { isAwaitingReplicas } from '../cluster/policies/min-in-sync.ts'
import { policyStore } from '../cluster/policies/settings.ts'
import { checkSharing } from './sharing.ts'

/**
 * Reads and changes the settings of volumes in the cluster state. It has one entry for each row of
 * `volumeSettings`.
 */
export const volumeStore = new SettingStore<VolumeRecord, typeof volumeSettings>(volumeSettings, {
  thick: {
    read: volume => volume.is_thick,
    write: (volume, all) => ({ type: 'set_thick', volume, is_thick: all.thick }),
  },
  shared: {
    read: volume => volume.shared && !volume.is_handing_over,
    write: (volume, all) => ({ type: 'set_shared', volume, shared: all.shared }),
  },
  protect: {
    read: volume => volume.protected,
    write: (volume, all) => ({ type: 'set_protected', volume, protected: all.protect }),
  },
  compress: {
    read: isCompressed,
    write: (volume, all) => ({
      type: 'set_volume_compression',
      volume,
      is_compressed: all.compress,
    }),
  },
  cache: {
    read: volume => volume.is_cached,
    write: (volume, all) => ({ type: 'set_volume_cache', volume, is_cached: all.cache }),
  },
  activate: {
    read: ({ id }, state) => activations.get(state, `${id}`)?.activate ?? false,
    write: (id, all, state) =>
      activations.patch(state, `${id}`, { activate: all.activate || null }, id),
  },
  grow_to: {
    read: ({ id }, state) => growthLimitOf(state, id),
    write: (id, { grow_to }, state) => {
      if (grow_to !== null) requireLevel(state, 6, 'a volume that grows by itself')
      return growthLimits.patch(state, `${id}`, { grow_to }, id)
    },
  },
  iops_max: { read: volume => volume.limits.iops_max, write: writeIoLimits },
  bandwidth_max: { read: volume => volume.limits.bandwidth_max, write: writeIoLimits },
  snapshot_space_max: {
    read: ({ id }, state) => volumeSpaceLimits.get(state, `${id}`)?.snapshot_space_max ?? null,
    write: (id, { snapshot_space_max }, state) =>
      volumeSpaceLimits.patch(state, `${id}`, { snapshot_space_max }, id),
  },
  weight: {
    read: volume => volume.weight ?? defaults.weight,
    write: (volume, { weight }) => ({
      type: 'set_volume_weight',
      volume,
      weight: weight === defaults.weight ? null : weight,
    }),
  },
})

function writeIoLimits(volume: number, { iops_max, bandwidth_max }: VolumeSettings): Command {
  return { type: 'set_volume_limits', volume, limits: { iops_max, bandwidth_max } }
}

/** Returns the defaults that the policy with this ID has for its volumes. */
export function policySettingsOf(state: ClusterState, policy: number): Partial<VolumeSettings> {
  return policyStore.read(state, policyById(state, policy))
}

/**
 * Returns the commands that give a volume the `wanted` settings.
 * @throws ShoalError `denied`; `usage` if they do not go together; the errors of `checkSharing`.
 */
export function planSettings(
  state: ClusterState,
  volume: VolumeRecord,
  wanted: Partial<VolumeSettings>,
  caller: Caller,
): Command[] {
  const { name, policy, is_thick } = volume
  authorize(state, caller, { name, policy, own: volumeStore.read(state, volume) }, wanted)
  const { compress, thick = is_thick, shared } = wanted
  checkCompressible({ compress, thick, encrypt: isEncrypted(volume) })
  if (shared !== undefined) checkSharing(state, volume, shared)
  if (wanted.grow_to) refuseRestrictedGrowth(state, volume)
  return volumeStore.change(state, volume, wanted)
}

function refuseRestrictedGrowth(state: ClusterState, volume: VolumeRecord): void {
  const client = restrictedUserOf(state, volume)
  if (client === undefined) return
  throw new ShoalError('refused', `${volume.name} cannot grow by itself`, {
    why: `it is attached on ${peerName(state, client)}, and a restricted client cannot resize a volume`,
    next: `shoal volume resize ${volume.name} SIZE`,
  })
}

/** A volume that is about to be created. `own` are the limits that a clone gets from its source. */
interface NewVolumeFacts {
  name: string
  policy: number
  encrypt: boolean | undefined
  own?: Partial<VolumeSettings>
}

/**
 * Checks the settings of a volume that is about to be created. Without a `caller`, the daemon has chosen them.
 * @throws As `planSettings`.
 */
export function checkNewSettings(
  state: ClusterState,
  { name, policy, encrypt, own = {} }: NewVolumeFacts,
  wanted: Partial<VolumeSettings>,
  caller: Caller | undefined,
): void {
  if (caller) authorize(state, caller, { name, policy, own }, volumeStore.unusual(wanted))
  checkCompressible({ ...wanted, encrypt })
  volumeStore.initialize(state, createdId, wanted)
}

/**
 * Refuses the settings that the caller's token may not change. A token with a prefix could
 * otherwise lift what an administrator has set, or displace other volumes.
 */
function authorize(
  state: ClusterState,
  caller: Caller,
  { name, policy, own }: { name: string; policy: number; own: Partial<VolumeSettings> },
  wanted: Partial<VolumeSettings>,
): void {
  const inherited = policySettingsOf(state, policy)
  const denied = (message: string, why: string) =>
    new ShoalError('denied', message, { why, next: 'use a token without a prefix' })
  for (const { key, row, value } of givenSettings(volumeSettings, wanted)) {
    if (row.adminAction && value === false) requireRole(caller, 'admin', row.adminAction)
    if (caller.prefix === null || row.withPrefix === undefined) continue
    if (row.withPrefix === 'denied') {
      throw denied(
        `setting ${flagName(key)} is not allowed with this token`,
        `token ${caller.token} is limited to the volumes whose names begin with ${caller.prefix}`,
      )
    }
    const inForce = own[key] ?? inherited[key] ?? null
    if (inForce === null || (value !== null && Number(value) <= Number(inForce))) continue
    throw denied(
      `token ${caller.token} can only lower the limits of a volume`,
      `${name} is limited to ${formatLimits(limitsInForce(own, inherited))}`,
    )
  }
}

/** A command that creates volumes of one size and one policy, and what they get besides. */
export interface VolumeCreation {
  command: Command
  size_bytes: number
  policy: number
  settings: Partial<VolumeSettings>
  /** Returns further commands for one new volume. */
  completion?: (id: number) => Command[]
}

/** How long the first volume of a policy waits for its new replicas. They are empty, and take seconds. */
const firstReplicasMs = 30_000

/**
 * Creates volumes with their settings, all or none, and returns them with their state. The stores can
 * reserve space only for a volume that exists, so a thick one is created with a plan, by
 * which `isAwaitingSpace` recognizes it. The first volume of a policy waits until it could write.
 * @throws ShoalError `no_space` if a thick volume does not fit, and whatever `decide` throws.
 */
export async function createVolumes(
  cluster: ClusterPort,
  decide: Decide<VolumeCreation>,
  discard = (id: number): Promise<unknown> => discardUnused(cluster, id),
): Promise<{ state: ClusterState; volumes: VolumeRecord[] }> {
  const create = (mayWait: boolean) =>
    cluster.change(async state => {
      const creation = await decide(state)
      if (mayWait && isAwaitingReplicas(state, creation.policy))
        throw new ShoalError('unavailable', 'the policy is still gaining its replicas', {
          data: { growing_policy: creation.policy },
        })
      const isThick = creation.settings.thick
      const reply = ({ state, applied }: Commit) => ({ state, ids: createdIds(applied), isThick })
      return { writes: creationWrites(state, creation), reply }
    })
  let { state, ids, isThick } = await create(true).catch(async thrown => {
    const policy = thrown instanceof ShoalError ? thrown.data?.growing_policy : undefined
    if (typeof policy !== 'number') throw thrown
    const isWritable = async () => !isAwaitingReplicas(await cluster.state(), policy) || undefined
    await cluster.until(firstReplicasMs, isWritable)
    return create(false)
  })
  try {
    for (const id of isThick ? ids : [])
      state = await cluster.change(() => ({ writes: makeThick(id), reply: after => after.state }))
  } catch (thrown) {
    for (const id of ids) await discard(id)
    throw thrown
  }
  return { state, volumes: ids.flatMap(id => volumeWithId(state, id) ?? []) }
}

function creationWrites(state: ClusterState, creation: VolumeCreation): Command[] {
  const { command, size_bytes, policy } = creation
  const { thick, ...settings } = creation.settings
  const plan = {
    type: 'plan_reservation',
    need: { size_bytes, policy, replaces_top: false },
    is_confirmed: false,
  } as const
  return [
    command,
    ...volumeStore.initialize(state, createdId, settings),
    ...(creation.completion?.(createdId) ?? []),
    ...(thick ? [{ ...plan, volume: createdId }] : []),
  ]
}

/** Returns whether the creation of a thick volume is still running, or was interrupted. */
export function isAwaitingSpace(volume: VolumeRecord): boolean {
  return volume.plan !== null && !volume.is_thick && volume.generation === 0
}

/** Returns the command that reserves the space of a volume. */
export function makeThick(volume: number): Command {
  return { type: 'set_thick', volume, is_thick: true }
}

async function discardUnused(cluster: ClusterPort, volume: number): Promise<void> {
  await cluster.change(state => {
    if (volumeWithId(state, volume)?.generation !== 0) return []
    return [
      { type: 'set_protected', volume, protected: false },
      { type: 'delete_volume', volume },
    ]
  })
}
