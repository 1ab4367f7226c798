// Implements the `shoal volume` operations. Each validates the request, proposes a cluster command,
// and turns a refusal into advice for the operator. The API routes call this service.

import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { differentError, notKept, refuseDifferent } from '../../common/if-absent.ts'
import {
  checkLabelChanges,
  checkLabels,
  cloneSourceLabel,
  includesLabels,
  type LabelChanges,
  type Labels,
} from '../../common/labels.ts'
import { checkNewVolumeName } from '../../common/names.ts'
import type { Caller } from '../../common/roles.ts'
import { pickSettings } from '../../common/settings/table.ts'
import { type VolumeSettings, volumeSettings } from '../../common/settings/volume.ts'
import { countUsable } from '../../common/shards.ts'
import { formatExactSize, formatSize } from '../../common/units.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import { absentDisks, type Observations } from '../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  hasData,
  isActive,
  isAttached,
  type PgRecord,
  peerName,
  pgsOf,
  placementsOf,
  policyById,
  type VolumeRecord,
} from '../../data/state.ts'
import { volumeNamed } from '../../data/state-delta.ts'
import type { Commit, Writes } from '../../data/transaction.ts'
import { recordRename } from '../../state/documents/former-names.ts'
import { projectLookup, projectPolicyOf } from '../../state/documents/projects.ts'
import { releaseAdvice } from '../../state/exports/held-elsewhere.ts'
import { targetOf } from '../../state/exports/iscsi.ts'
import { refuseIfReceiving } from '../../state/exports/transfer-exports.ts'
import { newKey } from '../../state/keys.ts'
import { explainLock } from '../../state/locks.ts'
import {
  exportsOfVolume,
  findIntactVolume,
  findPolicy,
  findVolume,
  policiesReadBy,
  type VolumeInState,
  volumeWithId,
} from '../../state/lookups.ts'
import { endRestoreAdvice } from '../../state/restore-advice.ts'
import { refuseOvercommit } from '../cluster/capacity/space-limits.ts'
import { feasibleCopies } from '../cluster/policies/default-policy.ts'
import type { PresenceOf } from '../cluster/views.ts'
import { planExpiry } from './clone-lifetime.ts'
import { finishThick, isTaken, settingRules } from './if-absent.ts'
import { layoutOf, type VolumeLayout } from './layout.ts'
import { type ListQuery, selectPage } from './listing.ts'
import { type PolicyRecoveryView, recoverPolicy } from './policy-recovery.ts'
import { planRecovery, type RecoveryPlan } from './recovery.ts'
import { runRecovery } from './recovery-run.ts'
import { type RedundancyView, redundancyOf } from './redundancy.ts'
import { AbsenceCheck } from './returning-disks.ts'
import { checkNewSettings, createVolumes, planSettings } from './settings.ts'
import { type FenceRequest, fence } from './sharing.ts'
import { measureSpace, type VolumeSpace } from './snapshots/exclusive-space.ts'
import { type MeasureVolumes, usageOf } from './usage.ts'
import {
  measuredUsage,
  type ReadFills,
  type VolumeView,
  volumeView,
  volumeViews,
} from './volume-view.ts'

const sizeBytesMax = 2 ** 46

/** Parameters of `shoal volume create`. `size` is in bytes; a null `policy` means `default`. */
export interface NewVolume extends Partial<VolumeSettings> {
  name: string
  size: number
  policy: string | null
  block_size: 512 | 4096
  encrypt?: boolean | undefined
  labels?: Labels
  /** Accept an equal volume of this name. */
  if_absent?: boolean
}

/** Parameters of `shoal volume set`. */
export interface VolumeChanges extends Partial<VolumeSettings> {
  labels?: LabelChanges
  /** The time from now after which a clone is purged, or null if it is to stay. */
  keep_ms?: number | null | undefined
}

/** A recovery plan and its outcome. `refused` counts the promotions that were rejected. */
export interface RecoveryView extends Omit<RecoveryPlan, 'promotions'> {
  /** Number of PGs that resume, or would resume, from stale replicas or too few shards. */
  groups: number
  refused: number
}

/** The volume service. Methods that take a name throw `not_found` for an unknown volume. */
export class Volumes {
  readonly #cluster: ClusterPort
  readonly #absences: AbsenceCheck
  readonly #presenceOf: PresenceOf
  readonly #measure: MeasureVolumes
  readonly #readFills: ReadFills

  constructor(
    cluster: ClusterPort,
    seen: () => Promise<Observations>,
    presenceOf: PresenceOf,
    measure: MeasureVolumes,
    readFills: ReadFills,
  ) {
    this.#cluster = cluster
    this.#absences = new AbsenceCheck(cluster, seen)
    this.#presenceOf = presenceOf
    this.#measure = measure
    this.#readFills = readFills
  }

  /** Lists volumes by ID, without the recycle bin. `active` also omits those that were purged. */
  async list(query: ListQuery & { active?: boolean } = {}): Promise<VolumeView[]> {
    const state = await this.#cluster.state()
    const all = state.volumes.filter(one => (query.active ? isActive(one) : !one.recycled))
    const page = selectPage(all, query)
    const usage = await this.#measure(state, query.usage === false ? [] : page.filter(hasData))
    const fillOf = this.#readFills()
    const views = volumeViews(state, this.#presenceOf, usage, page)
    return views.map((view, at) => ({ ...view, fill: fillOf(page[at]!) }))
  }

  async show(name: string, isMeasured = true): Promise<VolumeView> {
    const state = await this.#cluster.state()
    return this.view({ state, volume: findIntactVolume(state, name) }, isMeasured)
  }

  /** Describes a volume as it was in a state, such as the one that a change has left. */
  async view({ state, volume }: VolumeInState, isMeasured = true): Promise<VolumeView> {
    const usage = isMeasured ? await usageOf(this.#cluster.data, volume.id) : null
    const used = usage && measuredUsage(state, volume, usage)
    return { ...volumeView(state, volume, used, this.#presenceOf), fill: this.#readFills()(volume) }
  }

  /**
   * Returns whether no block of the volume holds data. The answer stays true only for a caller
   * that has the volume attached. A clone is never blank, because it inherits its parent's data.
   * @throws ShoalError `unavailable` unless enough in-sync members of every PG respond, and
   *   while a volume that seems blank is being restored, or its policy is changing.
   */
  async isBlank(name: string): Promise<boolean> {
    const before = findVolume(await this.#cluster.state(), name)
    if (before.parent) return false
    const usage = await this.#cluster.data.request('volume.usage', { volume: name })
    const written = usage.written_bytes
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    const pgs = placementsOf(volume).flatMap(one => pgsOf(state, one.policy))
    // A member that is out of sync may still hold blocks that have since been discarded.
    const counts = pgs.map(pg => pg.in_sync.flatMap(disk => written[disk] ?? []))
    if (counts.flat().some(bytes => bytes > 0)) return false
    if (before.fill) {
      throw new ShoalError('unavailable', `cannot determine whether ${name} holds data`, {
        why: 'it is being restored',
        next: endRestoreAdvice(state, volume.id),
      })
    }
    // Any block is on 1 + m of the k + m positions, so one of any k would have reported it.
    const needed = dataShards(policyById(state, volume.policy))
    const isCovered = (pg: PgRecord) => countUsable(pg, disk => disk in written) >= needed
    const isMoving = before.conversion || volume.conversion || before.lineage !== volume.lineage
    if (!isMoving && pgs.length > 0 && pgs.every(isCovered)) return true
    throw new ShoalError('unavailable', `cannot determine whether ${name} holds data`, {
      why: isMoving ? 'its policy is being changed' : 'some of its disks did not respond',
      next: `retry when shoal status shows ${isMoving ? 'no such task' : 'them up'}`,
    })
  }

  /** Measures the parts of a volume's used space. Returns null if its disks did not respond. */
  async space(name: string): Promise<VolumeSpace | null> {
    const state = await this.#cluster.state()
    return measureSpace(this.#cluster, state, findIntactVolume(state, name))
  }

  async redundancy(name: string): Promise<RedundancyView> {
    const state = await this.#cluster.state()
    return redundancyOf(state, findIntactVolume(state, name))
  }

  async layout(name: string): Promise<VolumeLayout> {
    const state = await this.#cluster.state()
    return layoutOf(state, findIntactVolume(state, name))
  }

  /**
   * Returns the recovery plan, and executes it if `accepted` is that plan's hash. The hash ensures
   * that a disk that failed after the plan was shown is not abandoned unnoticed.
   * @throws ShoalError `conflict` if `accepted` does not match the current plan; the errors of
   *   `AbsenceCheck.confirm`.
   */
  async recover(name: string, accepted: string | null, isRestored: boolean): Promise<RecoveryView> {
    const policies = (state: ClusterState) => policiesReadBy(state, findIntactVolume(state, name))
    const { state, seen } = await this.#absences.confirm(policies, isRestored)
    const gone = absentDisks(state, seen)
    const { promotions, ...plan } = planRecovery(state, findIntactVolume(state, name), gone, seen)
    if (accepted !== null && accepted !== plan.plan) throw planChanged(name)
    const refused = accepted === null ? 0 : await runRecovery(this.#cluster, state, promotions)
    return { ...plan, groups: promotions.length, refused }
  }

  /** Recovers the offline PGs of a policy. The function `recoverPolicy` has the details. */
  async recoverPolicy(
    name: string,
    accepted: string | null,
    isRestored: boolean,
  ): Promise<PolicyRecoveryView> {
    const policies = (state: ClusterState) => [findPolicy(state, name).id]
    const { seen } = await this.#absences.confirm(policies, isRestored)
    return recoverPolicy(this.#cluster, seen, name, accepted)
  }

  /**
   * Creates a volume with all of its settings, or none.
   * @throws ShoalError `bad_request` for an invalid name or size; `exists` if the name is taken;
   *   `not_found` for an unknown policy; the errors of `checkNewSettings` and `createVolumes`.
   */
  async create(wanted: NewVolume, caller?: Caller): Promise<VolumeView> {
    const name = checkNewVolumeName(wanted.name)
    const { block_size, encrypt } = wanted
    const { shared = false, ...settings } = pickSettings(volumeSettings, wanted)
    const labels = checkLabels(wanted.labels ?? {})
    const size_bytes = checkSize(wanted.size, block_size)
    try {
      const { state, volumes } = await createVolumes(this.#cluster, async state => {
        refuseTaken(state, name)
        const policy = choosePolicy(state, wanted.policy, name).id
        checkNewSettings(state, { name, policy, encrypt }, settings, caller)
        refuseOvercommit(state, policy, size_bytes)
        const fields = { name, size_bytes, block_size, policy, labels, shared }
        const key = await newKey(this.#cluster, encrypt)
        const command = { type: 'create_volume', ...fields, ...key } as const
        return { command, size_bytes, policy, settings }
      })
      return volumeView(state, volumes[0]!, null, this.#presenceOf)
    } catch (thrown) {
      if (!wanted.if_absent || !isTaken(thrown)) throw thrown
      const existing = await this.#find(name)
      const isClone = existing.parent !== null || cloneSourceLabel in existing.labels
      if (isClone) throw differentError(name, 'source')
      const state = await this.#cluster.state()
      await refuseDifferent(name, wanted, existing, {
        ...settingRules(state, name, wanted),
        // A volume may have grown since its creation.
        size: size_bytes <= existing.size,
        policy: choosePolicy(state, wanted.policy, name).name === existing.policy,
        labels: includesLabels(existing.labels, labels),
        encrypt: !encrypt || existing.encrypted,
        if_absent: notKept,
      })
      await finishThick(this.#cluster, [name], wanted)
      return this.#find(name)
    }
  }

  /**
   * Changes the given settings, labels and expiry, all or none.
   * @throws ShoalError `no_space` if a thick volume does not fit; the errors of `planSettings` and `setLabels`.
   */
  async set(
    name: string,
    { labels, keep_ms, ...changes }: VolumeChanges,
    caller: Caller,
  ): Promise<VolumeView> {
    const wanted = pickSettings(volumeSettings, changes)
    const nowMs = keep_ms ? await this.#cluster.nowMs() : 0
    return this.#change(name, (volume, state) => {
      const commands = planSettings(state, volume, wanted, caller)
      if (keep_ms !== undefined)
        commands.push(...planExpiry(state, volume, keep_ms, { caller, nowMs }))
      return labels ? [...commands, labelCommand(volume, labels)] : commands
    })
  }

  /** Ends a peer's use of a volume. `fence` in ./sharing.ts has the details. */
  async fence(name: string, request: FenceRequest): Promise<VolumeView> {
    return this.view(await fence(this.#cluster, name, request), false)
  }

  /**
   * Changes some labels of a volume. A null value removes the label.
   * @throws ShoalError `usage` for an invalid label, or too many.
   */
  async setLabels(name: string, changes: LabelChanges): Promise<VolumeView> {
    return this.#change(name, volume => labelCommand(volume, changes))
  }

  /**
   * Grows a volume to `size` bytes.
   * @throws ShoalError `bad_request` for an invalid size; `refused` if the volume would shrink.
   */
  async resize(name: string, size: number, ifSize?: number): Promise<VolumeView> {
    return this.#change(name, (volume, state) => {
      if (ifSize !== undefined && ifSize !== volume.size_bytes) {
        throw new ShoalError(
          'conflict',
          `${name} was resized meanwhile, to ${formatSize(volume.size_bytes)}`,
          {
            next: 'repeat the command, if the volume is to grow further',
          },
        )
      }
      const size_bytes = checkSize(size, volume.block_size)
      refuseOvercommit(state, volume.policy, size_bytes - volume.size_bytes)
      if (size_bytes < volume.size_bytes) {
        throw new ShoalError('refused', `${name} cannot shrink to ${formatSize(size)}`, {
          why: `its size is ${formatSize(volume.size_bytes)}, and any data beyond the new end would be lost`,
          next: `if nothing was written there: shoal volume resize ${name} ${formatExactSize(size)} --shrink`,
        })
      }
      return { type: 'resize_volume', volume: volume.id, size_bytes, expected: volume.size_bytes }
    })
  }

  /**
   * Renames a volume.
   * @throws ShoalError `exists` if the name is taken; `busy` if the volume or one of its snapshots
   *   is attached or exported, unless `force` is set; `refused` if a snapshot is locked.
   */
  async rename(name: string, to: string, force: boolean): Promise<VolumeView> {
    const explain = explainLock(
      await this.#cluster.state(),
      'a lock protects the name of its volume',
    )
    return this.#change(name, (volume, state) => {
      refuseTaken(state, checkNewVolumeName(to))
      if (!force) refuseInUse(state, volume, to)
      return [
        { type: 'rename_volume', volume: volume.id, name: to },
        ...recordRename(state, volume, to),
      ]
    }).catch(explain)
  }

  /** Changes the volume that has this name, and returns it as that change has left it. */
  #change(name: string, decide: (volume: VolumeRecord, state: ClusterState) => Writes) {
    return this.#cluster.change(state => {
      const volume = findVolume(state, name)
      const reply = ({ state }: Commit) =>
        volumeView(state, volumeWithId(state, volume.id) ?? volume, null, this.#presenceOf)
      return { writes: decide(volume, state), reply }
    })
  }

  async #find(name: string): Promise<VolumeView> {
    const state = await this.#cluster.state()
    return volumeView(state, findVolume(state, name), null, this.#presenceOf)
  }
}

function labelCommand({ id, labels }: VolumeRecord, changes: LabelChanges): Command {
  checkLabelChanges(labels, changes)
  return { type: 'set_labels', volume: id, snapshot: null, changes }
}

/**
 * Checks that a name is free for a new volume.
 * @throws ShoalError `exists` if an active volume has this name.
 */
export function refuseTaken(state: ClusterState, name: string): void {
  if (!volumeNamed(state, name)) return
  throw new ShoalError('exists', `volume ${name} already exists`, {
    next: `choose another name, or inspect it: shoal volume show ${name}`,
  })
}

/**
 * Refuses to rename a volume that is in use. NBD clients identify a volume only by name and
 * reconnect automatically, so one could write its cached data into whichever volume has the old
 * name by then. A mount of /dev/shoal/NAME would find that volume at the next boot.
 */
function refuseInUse(state: ClusterState, volume: VolumeRecord, to: string): void {
  const { id, name, attachments } = volume
  const attachment = attachments.find(one => one.via !== 'export') ?? attachments[0]
  const forceCommand = `shoal volume rename ${name} ${to} --force`
  refuseIfReceiving(state, volume)
  const reader = state.readers.find(one => isAttached(one) && one.parent?.volume === id)
  if (reader && !attachment) {
    throw new ShoalError('busy', `${reader.name} is in use on ${peerName(state, reader.reader)}`, {
      why: 'its clients refer to it by name, and would fail or get the snapshot of a new volume',
      next: `${releaseAdvice(state, reader)}; or, if nothing refers to it by that name: ${forceCommand}`,
    })
  }
  if (attachment && attachment.via !== 'export') {
    const holder = peerName(state, attachment.peer)
    throw new ShoalError('busy', `${name} is attached on ${holder}`, {
      why: `a mount of /dev/shoal/${name} there, for example from /etc/fstab, would fail or find a new volume of that name`,
      next: `unmount it, then on ${holder}: shoal detach ${name}; or, if nothing refers to it by that name: ${forceCommand}`,
    })
  }
  // iSCSI hosts do not use the name, so they would keep their access to the volume of another project.
  const project = targetOf(state, id) && projectLookup(state)(name)
  if (project && !to.startsWith(project.prefix)) {
    throw new ShoalError('busy', `${name} is exported over iSCSI`, {
      why: `the hosts of project ${project.name} could still read and write it`,
      next: `log its hosts out, then: shoal export delete ${name}; or, if they should keep their access: ${forceCommand}`,
    })
  }
  const [found] = exportsOfVolume(state, id)
  if (!found) return
  const holder = peerName(state, found.peer)
  throw new ShoalError('busy', `${name} is exported on ${holder}`, {
    why:
      `its NBD clients would request ${name} when they reconnect, for example after a restart of ` +
      `${holder}, and would fail or get a new volume of that name`,
    next:
      `stop the clients, then on ${holder}: shoal export delete ${name}; or, if you switch them ` +
      `to the new name immediately: ${forceCommand}`,
  })
}

/**
 * Checks that a volume with logical blocks of `blockSize` bytes can have `size` bytes, and returns that.
 * @throws ShoalError `bad_request`.
 */
export function checkSize(size: number, blockSize: number): number {
  if (size > 0 && size <= sizeBytesMax && size % blockSize === 0) return size
  const rounded = Math.max(1, Math.ceil(size / 2 ** 20)) * 2 ** 20
  throw new ShoalError('bad_request', `${size} bytes is not a valid volume size`, {
    why: `the size must be a multiple of the block size, ${blockSize} bytes, and at most ${formatSize(sizeBytesMax)}`,
    next: `for example ${formatExactSize(Math.min(rounded, sizeBytesMax))}`,
  })
}

/**
 * Returns the policy `wanted`, or else the default one for a new `volume` of that name.
 * @throws ShoalError `not_found`.
 */
export function choosePolicy(state: ClusterState, wanted: string | null, volume: string) {
  const name = wanted ?? projectPolicyOf(state, volume) ?? defaults.policyName
  const policy = state.policies.find(one => one.name === name)
  if (policy) return policy
  if (feasibleCopies(state) === 0) {
    throw new ShoalError('not_found', `policy ${name} does not exist`, {
      why: 'the cluster has no disks in service yet',
      next: 'add a disk: shoal disk add DEV',
    })
  }
  throw new ShoalError('not_found', `policy ${name} does not exist`, {
    next:
      state.policies.length === 0
        ? `create one: shoal policy create ${name} --replicas ${feasibleCopies(state)}`
        : `add --policy with one of: ${state.policies.map(one => one.name).join(', ')}`,
  })
}

function planChanged(name: string): ShoalError {
  return new ShoalError(
    'conflict',
    `the recovery plan for ${name} has changed since it was shown`,
    {
      why: 'replicas failed or returned in the meantime; nothing was changed',
      next: `review the new plan: shoal volume recover ${name}`,
    },
  )
}
