// Implements `shoal volume set --policy` and `--encrypt`. It checks that a volume can be rewritten, and
// starts the change. The volume's head then copies the data, and resumes after any interruption.

import type { Static } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { formatSize } from '../../common/units.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { downDisks, type Observations } from '../../data/presence.ts'
import {
  type ClusterState,
  conversionOf,
  dataShards,
  isActive,
  isEncrypted,
  overheadOf,
  type PolicyRecord,
  policyById,
  redundancyText,
  snapshotsOf,
  usesPolicy,
  type VolumeRecord,
  width,
} from '../../data/state.ts'
import type { Decision, Write, Writes } from '../../data/transaction.ts'
import { cancelConversion, refuseIrreversible } from '../../state/conversion.ts'
import {
  pendingConversionOf,
  pendingConversions,
  snapshotObstacle,
} from '../../state/documents/pending-conversions.ts'
import { expectWipe, keyIdOf, orderWipe, wipeOf } from '../../state/documents/wipes.ts'
import { refuseIfReceiving } from '../../state/exports/transfer-exports.ts'
import { newKey } from '../../state/keys.ts'
import { findPolicy, findVolume } from '../../state/lookups.ts'
import { effectivePolicyState } from '../cluster/blocked-io.ts'
import { capacityView } from '../cluster/capacity/capacity-view.ts'
import { type DiskSpaces, movementFullRatio, roomOf } from '../cluster/capacity/disk-space.ts'
import { refuseOvercommit } from '../cluster/capacity/space-limits.ts'
import { checkProjects } from '../cluster/projects/limits.ts'
import { sweepAdvice } from '../cluster/sweeps.ts'
import { availabilityOf, type PresenceOf } from '../cluster/views.ts'
import { type Rewrite, trackRewrite } from './rewrite-tasks.ts'
import { sparseFactor } from './row-estimate.ts'
import type { ConversionSchema, SchemeSchema } from './schemas.ts'
import { refuseIfConverting } from './snapshots/guards.ts'
import type { MeasureVolumes } from './usage.ts'

/**
 * The ratio of the space of erasure-coded rows to their data, above which a refusal mentions that
 * overhead.
 */
const sparseFactorMin = 1.1
const domains = ['disk', 'peer', 'rack', 'zone'] as const

/** One side of a policy change. `tolerates` is the number of members that a PG can lose. */
export type SchemeView = Static<typeof SchemeSchema>

/** The output of `shoal volume set --policy`. */
export type ConversionView = Static<typeof ConversionSchema>

/** The options of a change of policy or key. */
export interface ConversionOptions {
  dry_run: boolean
  /** Delete all snapshots first, also those that a mirror or a backup job holds. */
  delete_snapshots?: boolean
  /** The prefix to which the caller is limited. */
  prefix: string | null
}

/** The sources of the figures that the cluster state does not contain. */
export interface ConversionSources {
  spaces: () => Promise<DiskSpaces>
  seen: () => Promise<Observations>
  usage: MeasureVolumes
  presenceOf: PresenceOf
  selfId: () => number | null
}

/** What a request does: its reply, and the writes that begin or reverse the change. */
interface Answer {
  view: ConversionView
  writes: Write[]
}

/** The service that changes the policy of volumes. */
export class Conversions {
  readonly #cluster: ClusterPort
  readonly #sources: ConversionSources

  constructor(cluster: ClusterPort, sources: ConversionSources) {
    this.#cluster = cluster
    this.#sources = sources
  }

  /**
   * Starts moving a volume to `policy`, unless it is there or on its way. Naming the policy that it
   * is leaving cancels that move. A dry run only checks.
   * @throws ShoalError `not_found`; `conflict` for a clone or a volume with snapshots; `busy` during
   *   another change; `unavailable` unless the old policy is readable and the new one healthy;
   *   `no_space` if the data would not fit.
   */
  async start(name: string, policy: string, options: ConversionOptions): Promise<ConversionView> {
    const { dry_run: isDryRun, delete_snapshots } = options
    const goalOf = (state: ClusterState, { id }: VolumeRecord): Rewrite => ({
      volume: id,
      goal: 'policy',
      policy: findPolicy(state, policy).id,
    })
    return this.#change(name, options, goalOf, async (state, volume) => {
      const target = findPolicy(state, policy)
      const running = conversionOf(volume)
      const source = policyById(state, running?.from ?? volume.policy)
      const view = { volume: name, from: schemeOf(source), to: schemeOf(target) }
      const isWaiting = pendingConversionOf(state, volume)?.policy === target.id
      if (isWaiting || (running?.to === target.id && !volume.rekey))
        return answer({ ...view, state: 'running', space: null })
      const command = { type: 'convert_volume', volume: volume.id, policy: target.id } as const
      if (volume.rekey) refuseIfConverting(state, volume)
      if (running?.from === target.id && volume.conversion?.phase !== 'reversing') {
        refuseIrreversible(state, volume)
        if (isDryRun) return answer({ ...view, state: 'planned', space: null })

        const isDone = volume.conversion?.phase === 'draining'
        return answer(
          { ...view, state: isDone ? 'done' : 'running', space: null },
          cancelConversion(volume),
        )
      }
      refuseIfConverting(state, volume)
      if (volume.policy === target.id) return answer({ ...view, state: 'done', space: null })
      refuseIfReceiving(state, volume)
      const mustWait = await this.#checkLayers(state, volume, 'policy', delete_snapshots)
      refuseOvercommit(state, target.id, volume.size_bytes)
      checkProjects(state, command)
      refuseUnhealthy(state, source, target, this.#sources.presenceOf)
      const space = await this.#checkSpace(state, volume, target)
      if (isDryRun) return answer({ ...view, state: 'planned', space })
      const writes = mustWait ? enqueue(state, volume, target.id) : command
      return answer({ ...view, state: 'running', space }, writes)
    })
  }

  /**
   * Starts to rewrite a volume with a new key, unless that is running, or the volume is encrypted and
   * `isRekey` is not set. Throws like `start`, and `refused` without a cluster key.
   */
  async encrypt(
    name: string,
    isRekey: boolean,
    options: ConversionOptions,
  ): Promise<ConversionView> {
    const { dry_run: isDryRun, delete_snapshots } = options
    const goalOf = (state: ClusterState, volume: VolumeRecord): Rewrite => ({
      volume: volume.id,
      goal: 'key',
      old_key: replacedKey(state, volume, isRekey),
    })
    return this.#change(name, options, goalOf, async (state, volume) => {
      const policy = policyById(state, volume.policy)
      const view = { volume: name, from: schemeOf(policy), to: schemeOf(policy) }
      if (volume.conversion?.phase === 'reversing') refuseIfConverting(state, volume)
      if (volume.rekey || pendingConversionOf(state, volume)?.policy === null)
        return answer({ ...view, state: 'running', space: null })
      if (isEncrypted(volume) && !isRekey) {
        const wipe = wipeOf(state, volume)?.state ?? 'done'
        if (wipe !== 'cancelled') return answer({ ...view, state: wipe, space: null })
        if (isDryRun) return answer({ ...view, state: 'planned', space: null })
        return answer(
          { ...view, state: 'running', space: null },
          orderWipe(state, volume.id, 'running'),
        )
      }
      const { key } = await newKey(this.#cluster, true)
      refuseIfConverting(state, volume)
      refuseIfReceiving(state, volume)
      const mustWait = await this.#checkLayers(state, volume, 'key', delete_snapshots)
      refuseUnhealthy(state, policy, policy, this.#sources.presenceOf)
      const space = await this.#checkSpace(state, volume, policy)
      if (isDryRun) return answer({ ...view, state: 'planned', space })
      const command = { type: 'rekey_volume', volume: volume.id, key: key! } as const
      return answer({ ...view, state: 'running', space }, [
        expectWipe(state, volume),
        mustWait ? enqueue(state, volume, null) : command,
      ])
    })
  }

  /** Commits what `decide` answers. A change that is running afterwards gets a task, in the same commit. */
  #change(
    name: string,
    { dry_run, prefix }: ConversionOptions,
    goalOf: (state: ClusterState, volume: VolumeRecord) => Rewrite,
    decide: (state: ClusterState, volume: VolumeRecord) => Promise<Answer>,
  ): Promise<ConversionView> {
    return this.#cluster.change(async (state): Promise<Decision<ConversionView>> => {
      const volume = findVolume(state, name)
      const { view, writes } = await decide(state, volume)
      if (dry_run || view.state !== 'running') return { writes, reply: () => view }
      const starter = { peer: this.#sources.selfId()!, prefix, isNew: writes.length > 0 }
      const { task, writes: ofTask } = trackRewrite(state, goalOf(state, volume), starter)
      return { writes: [...writes, ...ofTask], reply: () => ({ ...view, task }) }
    })
  }

  /** Returns whether the change has to wait until the snapshots have been deleted and merged. */
  async #checkLayers(
    state: ClusterState,
    volume: VolumeRecord,
    what: 'policy' | 'key',
    deletesSnapshots = false,
  ): Promise<boolean> {
    if (!deletesSnapshots || volume.parent || volume.tree.layers.length === 1) {
      refuseLayered(state, volume, what)
      return false
    }
    const obstacle = snapshotObstacle(state, volume, await this.#cluster.nowMs())
    if (!obstacle) return true
    throw new ShoalError('conflict', `the snapshots of ${volume.name} cannot be deleted`, obstacle)
  }

  /** Returns whether `policy` survives the loss of fewer disks, peers, racks or zones than the volume's. */
  async reducesRedundancy(name: string, policy: string): Promise<boolean> {
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    const from = policyById(state, volume.policy)
    const to = findPolicy(state, policy)
    // During a move, the volume is no safer than either of its policies.
    if (usesPolicy(volume, to.id)) return false
    return domains.some(domain => tolerated(to, domain) < tolerated(from, domain))
  }

  /**
   * Checks that the `target` policy has room for a volume. The old data is freed only at the end,
   * so all of the new data must fit beside it.
   */
  async #checkSpace(state: ClusterState, volume: VolumeRecord, target: PolicyRecord) {
    const others = state.volumes.filter(
      one => isActive(one) && one.conversion && one.conversion.phase !== 'reversing',
    )
    const [spaces, seen, usage] = await Promise.all([
      this.#sources.spaces(),
      this.#sources.seen(),
      this.#sources.usage(state, [volume, ...others]),
    ])
    // The copy is compressed only after it has been written.
    const logicalBytes = (id: number) => usage.get(id)?.logical ?? usage.get(id)?.bytes
    const data = logicalBytes(volume.id)
    const factor = data ? await sparseFactor(this.#cluster, state, volume, target) : 1
    const room = roomUnder(state, target, spaces, seen)
    if (data === undefined || factor === null || room === null) {
      throw new ShoalError('unavailable', `cannot determine whether ${volume.name} would fit`, {
        why: 'some disks have not reported their usage',
        next: 'retry when shoal df shows the space of all disks',
      })
    }
    const needed = Math.round(data * factor)
    let promised = 0
    for (const other of others) {
      const to = policyById(state, conversionOf(other)!.to)
      const left = (logicalBytes(other.id) ?? 0) * (1 - other.sweeps.copy.progress.percent / 100)
      if (sharesDisks(to, target)) promised += (left * overheadOf(to)) / overheadOf(target)
    }
    const available = Math.max(0, Math.floor(room - promised))
    if (needed <= available) return { needed, available }
    throw new ShoalError('no_space', `${volume.name} does not fit into policy ${target.name}`, {
      why:
        `it needs ${formatSize(needed)} until its old data is freed, and ${formatSize(available)} ` +
        `fit before a disk is ${100 * movementFullRatio} % full` +
        (promised > 0 ? ', counting the policy changes in progress' : '') +
        (factor > sparseFactorMin
          ? `; its ${formatSize(data)} are sparse, and each row needs all of its parity`
          : ''),
      next: 'add disks, or delete or discard unneeded data: shoal df',
      data: { needed, available },
    })
  }
}

function schemeOf(policy: PolicyRecord): SchemeView {
  const tolerates = width(policy) - dataShards(policy)
  return { policy: policy.name, redundancy: redundancyText(policy), tolerates }
}

/** Returns the bytes that fit below the threshold for data movement; null if that is unknown. */
export function roomUnder(
  state: ClusterState,
  policy: PolicyRecord,
  spaces: DiskSpaces,
  seen: Observations,
): number | null {
  const limited = new Map(
    [...spaces].map(([disk, space]) => [disk, { ...space, free: Math.max(0, roomOf(space)) }]),
  )
  return capacityView(state, limited, seen).policies[state.policies.indexOf(policy)]!.available
}

function sharesDisks(one: PolicyRecord, other: PolicyRecord): boolean {
  const disks = new Set(one.pgs.flatMap(pg => pg.members))
  return other.pgs.some(pg => pg.members.some(disk => disks.has(disk)))
}

function refuseLayered(state: ClusterState, volume: VolumeRecord, what: 'policy' | 'key'): void {
  const option = what === 'key' ? '--encrypt' : '--policy POLICY'
  const { name, parent, tree } = volume
  const refusal = (why: string, next: string) =>
    new ShoalError('conflict', `the ${what} of ${name} cannot be changed`, { why, next })
  if (parent) throw refusal('it is a clone', `first: shoal volume flatten ${name} --wait`)
  if (snapshotsOf(volume).length > 0) {
    throw refusal(
      'it has snapshots',
      `add --delete-snapshots; or to keep them, clone one: shoal volume clone ${name}@SNAPSHOT NEW ${option}, and flatten the clone`,
    )
  }
  if (tree.snapshots.length > 0) {
    throw refusal(
      'it keeps a deleted snapshot for its clones, or a snapshot is being taken',
      `flatten or delete the clones first: shoal snapshot list ${name} --all`,
    )
  }
  if (tree.layers.length > 1)
    throw refusal('its deleted snapshots are still being merged', sweepAdvice(state, volume))
}

function refuseUnhealthy(
  state: ClusterState,
  source: PolicyRecord,
  target: PolicyRecord,
  presenceOf: PresenceOf,
): void {
  const next = 'resolve that first: shoal status'
  const found = effectivePolicyState(state, target, presenceOf)
  if (found !== 'ok') {
    const why = 'a volume is moved only to a policy that has all of its redundancy'
    throw new ShoalError('unavailable', `policy ${target.name} is ${found}`, { why, next })
  }
  const { unreadable } = availabilityOf(source, downDisks(state))
  if (unreadable === 0) return
  const message = `${unreadable} placement groups of policy ${source.name} cannot be read`
  throw new ShoalError('unavailable', message, { next })
}

/** Returns how many domains of one kind a PG of the policy can lose, wherever its members are. */
function tolerated(policy: PolicyRecord, domain: (typeof domains)[number]): number {
  const limitOf = (one: typeof domain) =>
    policy.max_per[one] ?? (one === 'disk' || one === policy.failure_domain ? 1 : Infinity)
  const membersMax = Math.min(...domains.slice(domains.indexOf(domain)).map(limitOf))
  return Math.floor((width(policy) - dataShards(policy)) / membersMax)
}

function answer(view: ConversionView, writes: Writes = []): Answer {
  return { view, writes: [writes].flat() }
}

/** Returns the ID of the key that a volume is to lose, or null if it only needs some key. */
function replacedKey(state: ClusterState, volume: VolumeRecord, isRekey: boolean): string | null {
  const { encryption, rekey, conversion } = volume
  // The two keys have changed places when the copy began.
  if (rekey && conversion?.phase === 'copying') return keyIdOf(rekey)
  return isRekey || rekey || pendingConversionOf(state, volume) ? keyIdOf(encryption) : null
}

/** Returns the write that makes the leader begin a conversion once the volume has a single layer. */
function enqueue(state: ClusterState, { id }: VolumeRecord, policy: number | null): Write {
  return pendingConversions.write(state, String(id), { policy }, id)
}
