// Implements the `shoal snapshot` operations. Each validates the request and proposes one cluster
// command, however many snapshots it names. The API routes call this service.

import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { differentError, notKept, refuseDifferent } from '../../../common/if-absent.ts'
import {
  checkLabelChanges,
  checkLabels,
  groupSizeLabel,
  includesLabels,
  type LabelChanges,
  type Labels,
  labelsMax,
} from '../../../common/labels.ts'
import { parseSnapshotName } from '../../../common/names.ts'
import type { Random } from '../../../common/random.ts'
import { refuseIncomplete } from '../../../common/unfinished-imports.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, hasData, snapshotsOf, type VolumeRecord } from '../../../data/state.ts'
import type { Commit } from '../../../data/transaction.ts'
import { Consistency, consistencyLabel } from '../../../state/consistency.ts'
import { readerRelease, readersOf } from '../../../state/exports/readers.ts'
import { refuseIfReceiving } from '../../../state/exports/transfer-exports.ts'
import {
  findSnapshot,
  findSnapshotOwner,
  findVolume,
  hasKeptSnapshots,
  type OwnedSnapshot,
  recycledNamed,
  volumeWithId,
} from '../../../state/lookups.ts'
import { isTaken } from '../if-absent.ts'
import { type ListQuery, selectPage } from '../listing.ts'
import { measureEach } from '../usage.ts'
import { type Alongside, cutGroup, newIdentity } from './cut.ts'
import { measureSpace } from './exclusive-space.ts'
import type { Freezer } from './freezer.ts'
import {
  refuseBackupBase,
  refuseIfConverting,
  refuseLongLock,
  refuseRepeated,
  refuseUndeletable,
} from './guards.ts'
import { type SnapshotView, snapshotViews } from './snapshot-view.ts'
import { measureSnapshots, readIndexUsage, refuseFullIndex } from './space.ts'

/**
 * How long to wait for a snapshot. It suffices for a takeover, which a detached volume needs first.
 */
const cutTimeoutMs = 30_000
/** How long to wait for a snapshot of a frozen file system, whose applications wait meanwhile. */
const frozenTimeoutMs = 10_000
/** The most snapshots of one volume whose exclusive space a request measures. Each costs a pass over all. */
const exclusiveMax = 500

/** Parameters of `shoal snapshot create`. */
export interface NewSnapshots {
  /** The names of the snapshots to take, each as `VOLUME@SNAPSHOT`. */
  snapshots: string[]
  /** The time after which the snapshots are deleted automatically. */
  keep_ms: number | null
  /** The time for which the snapshots cannot be deleted. */
  lock_ms: number | null
  freeze: boolean
  /** Disregard the limits on the space of snapshots. */
  force?: boolean | undefined
  labels?: Labels
  /** Accept snapshots of these names that were taken together, and as this request would take them. */
  if_absent?: boolean
}

/** Dependencies of `Snapshots`. */
export interface SnapshotsInit {
  clock: Clock
  random: Random
  /**
   * Checks that the volumes may get another snapshot.
   * @throws ShoalError `no_space` if the snapshots of one of the volumes hold too much.
   */
  refuseExcess: (state: ClusterState, volumes: readonly VolumeRecord[]) => Promise<void>
  freezer: Pick<Freezer, 'run' | 'guestsOf'>
}

/** Checks an existing snapshot against a request for its name. @throws ShoalError `exists`. */
function refuseOtherSnapshot(
  state: ClusterState,
  view: SnapshotView,
  wanted: NewSnapshots,
): Promise<void> {
  const { volume, snapshot } = findSnapshot(state, view.name)
  const lifetime = (endMs: number | null) => (endMs === null ? null : endMs - snapshot.created_ms)
  // A detached volume has nothing to freeze.
  const wasDetached = volume.attachments.length === 0 && !(consistencyLabel in view.labels)
  return refuseDifferent(view.name, wanted, view, {
    snapshots: true,
    keep_ms: wanted.keep_ms === lifetime(snapshot.expires_ms),
    lock_ms: (wanted.lock_ms ?? 0) <= (lifetime(snapshot.locked_until_ms) ?? 0),
    freeze: !wanted.freeze || view.frozen || wasDetached,
    labels: includesLabels(view.labels, wanted.labels ?? {}),
    force: notKept,
    if_absent: notKept,
  })
}

/** Adds the label by which a rollback notices that a group has lost a member, if there is room for it. */
function withGroupSize(labels: Labels, size: number): Labels {
  const hasRoom = Object.keys(labels).length < labelsMax
  return size > 1 && hasRoom ? { ...labels, [groupSizeLabel]: String(size) } : labels
}

/** The snapshot service. Methods throw `not_found` for an unknown volume or snapshot. */
export class Snapshots {
  readonly #cluster: ClusterPort
  readonly #init: SnapshotsInit

  constructor(cluster: ClusterPort, init: SnapshotsInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Lists the snapshots of one volume or of all. `withDeleted` adds those of deleted volumes, and
   * those that clones retain.
   */
  async list(
    volume: string | null,
    withDeleted: boolean,
    query: ListQuery = {},
  ): Promise<SnapshotView[]> {
    const state = await this.#cluster.state()
    const all = state.volumes.filter(one => withDeleted || !one.recycled || hasKeptSnapshots(one))
    const inBin = volume?.includes('~') ? recycledNamed(state, volume)[0] : undefined
    const volumes = volume === null ? all : [inBin ?? findSnapshotOwner(state, volume)]
    const views = snapshotViews(state, volumes).filter(one => withDeleted || !one.deleted)
    const page = selectPage(views, query)
    return query.usage === false ? page : this.measure(page)
  }

  async show(name: string, isMeasured = true): Promise<SnapshotView> {
    const state = await this.#cluster.state()
    const view = viewOf(state, findSnapshot(state, name))
    return isMeasured ? (await this.measure([view]))[0]! : view
  }

  /** Adds the space to the views of snapshots. It stays null where it cannot be measured in time. */
  async measure(views: readonly SnapshotView[]): Promise<SnapshotView[]> {
    const state = await this.#cluster.state()
    const byVolume = Map.groupBy(views, one => one.volume_id)
    const volumes = state.volumes.filter(one => byVolume.has(one.id) && hasData(one))
    const measured = await measureEach(this.#init.clock, volumes, async volume => {
      const ids = byVolume
        .get(volume.id)!
        .slice(0, exclusiveMax)
        .map(one => one.id)
      const [written, space] = await Promise.all([
        measureSnapshots(this.#cluster, state, volume),
        measureSpace(
          this.#cluster,
          state,
          volume,
          ids.map(id => [id]),
        ),
      ])
      return {
        used: new Map(written),
        exclusive: new Map(ids.map((id, at) => [id, space?.frees[at]])),
      }
    })
    return views.map(one => ({
      ...one,
      used: measured.get(one.volume_id)?.used.get(one.id) ?? null,
      exclusive: measured.get(one.volume_id)?.exclusive.get(one.id) ?? null,
    }))
  }

  /** Returns the bytes that deleting these snapshots together would free; null if that is unknown. */
  async spaceOf(names: readonly string[]): Promise<{ frees: number | null; is_estimate: boolean }> {
    const state = await this.#cluster.state()
    const byVolume = Map.groupBy(
      names.map(name => findSnapshot(state, name)),
      one => one.volume,
    )
    const measured = await measureEach(this.#init.clock, [...byVolume.keys()], volume =>
      measureSpace(this.#cluster, state, volume, [
        byVolume.get(volume)!.map(one => one.snapshot.id),
      ]),
    )
    const all = [...measured.values()]
    const frees = all.reduce((sum, one) => sum + one.frees[0]!, 0)
    return {
      frees: all.length < byVolume.size ? null : frees,
      is_estimate: all.some(one => one.is_estimate),
    }
  }

  /** Returns the process of the local virtual machine that uses each volume, by the ID of the volume. */
  guestsOf(volumes: readonly VolumeRecord[]): Promise<Map<number, number>> {
    return this.#init.freezer.guestsOf(volumes)
  }

  /** Changes some labels of a snapshot. A null value removes the label. */
  async setLabels(name: string, changes: LabelChanges): Promise<SnapshotView> {
    return this.#cluster.change(state => {
      const { volume, snapshot } = findSnapshot(state, name)
      checkLabelChanges(snapshot.labels, changes)
      return {
        writes: { type: 'set_labels', volume: volume.id, snapshot: snapshot.id, changes },
        reply: ({ state }) => viewOf(state, findSnapshot(state, name)),
      }
    })
  }

  /**
   * Takes snapshots at one instant, all or none, and returns them once they are sealed. Aborting
   * `signal` abandons them unless they are sealed already.
   * @throws ShoalError `exists` if a name is taken; `no_space` if an index is too full or a limit is
   * reached; `unavailable`   if a volume cannot serve I/O; `conflict` if a file system cannot be frozen
   * from this peer.
   */
  async create(
    wanted: NewSnapshots,
    signal: AbortSignal = new AbortController().signal,
    alongside?: Alongside,
  ): Promise<SnapshotView[]> {
    try {
      return await this.#take(wanted, signal, alongside)
    } catch (thrown) {
      if (!wanted.if_absent || !isTaken(thrown)) throw thrown
      const found = await Promise.allSettled(wanted.snapshots.map(name => this.show(name, false)))
      const views = found.flatMap(one => (one.status === 'fulfilled' ? [one.value] : []))
      if (views.length < found.length || views.some(one => one.group !== views[0]!.group))
        throw differentError(views[0]?.name ?? wanted.snapshots[0]!, 'group')
      const state = await this.#cluster.state()
      for (const view of views) await refuseOtherSnapshot(state, view, wanted)
      return views
    }
  }

  async #take(
    wanted: NewSnapshots,
    signal: AbortSignal,
    alongside?: Alongside,
  ): Promise<SnapshotView[]> {
    refuseRepeated(wanted.snapshots)
    const given = checkLabels(wanted.labels ?? {})
    const state = await this.#cluster.state()
    const targets = checkNewSnapshots(state, wanted)
    const volumes = [...new Set(targets.map(one => one.volume))]
    const labels = withGroupSize(given, volumes.length)
    const isFrozen = wanted.freeze && volumes.some(one => one.attachments.length > 0)
    const isLabelled = isFrozen && Object.keys(labels).length < labelsMax
    const usages = await readIndexUsage(this.#cluster)
    for (const policy of new Set(volumes.map(one => one.policy)))
      refuseFullIndex(state, policy, usages)
    if (!wanted.force) await this.#init.refuseExcess(state, volumes)
    const { keep_ms, lock_ms } = wanted
    const snapshots = targets.map(({ volume, name }) => ({
      volume: volume.id,
      name,
      labels:
        isLabelled && volume.attachments.length > 0
          ? { ...labels, [consistencyLabel]: 'unconfirmed' }
          : labels,
      identity: newIdentity(this.#init.random),
    }))
    const timeoutMs = isFrozen ? frozenTimeoutMs : cutTimeoutMs
    const command = {
      type: 'begin_snapshots',
      snapshots,
      keep_ms,
      lock_ms,
      schedule_ms: null,
    } as const
    const limits = { clock: this.#init.clock, timeoutMs, signal }
    const cut = () =>
      this.#cluster.provided(
        now => checkNewSnapshots(now, wanted),
        () => cutGroup(this.#cluster, command, limits, alongside),
      )
    const taken = isFrozen ? this.#init.freezer.run(state, volumes, signal, cut) : cut()
    // Nothing has flushed a detached volume, whose last user may have crashed.
    const frozen = snapshots.filter(one => consistencyLabel in one.labels)
    if (isLabelled) await new Consistency(this.#cluster).record(frozen, taken)
    const group = await taken
    const after = await this.#cluster.state()
    const owners = volumes.flatMap(({ id }) => volumeWithId(after, id) ?? [])
    const views = snapshotViews(after, owners, one => one.group === group)
    return views.sort((a, b) => a.id - b.id)
  }

  /**
   * Deletes snapshots, all or none, and returns them. Their layers are merged in the background.
   * `force` first ends their attachments on peers that are down, and also deletes the base of a backup.
   * @throws ShoalError `refused` if one is locked; `busy` if one is attached or exported.
   */
  async delete(
    names: readonly string[],
    { force, dry_run }: { force: boolean; dry_run: boolean },
  ): Promise<SnapshotView[]> {
    refuseRepeated(names)
    return this.#cluster.change(async state => {
      const all = names.map(name => findSnapshot(state, name))
      const nowMs = await this.#cluster.nowMs()
      for (const one of all) refuseUndeletable(state, one, { nowMs, force })
      if (!force) for (const one of all) refuseBackupBase(state, one)
      const ids = new Set(all.map(one => one.snapshot.id))
      const readers = all.flatMap(one => readersOf(state, one.snapshot))
      const snapshots = all.map(({ volume, snapshot }): [number, number] => [
        volume.id,
        snapshot.id,
      ])
      const owners = [...new Set(all.map(one => one.volume))]
      const views = ({ before }: Commit) => snapshotViews(before, owners, one => ids.has(one.id))
      if (dry_run) return { writes: [], reply: views }
      return {
        writes: [
          ...readers.flatMap(one => readerRelease(state, one)),
          { type: 'delete_snapshots', snapshots },
        ],
        reply: commit => views(commit).map(one => ({ ...one, deleted: true, attached: [] })),
      }
    })
  }
}

function viewOf(state: ClusterState, { volume, snapshot }: OwnedSnapshot): SnapshotView {
  return snapshotViews(state, [volume], one => one.id === snapshot.id)[0]!
}

function checkNewSnapshots(state: ClusterState, { snapshots, lock_ms }: NewSnapshots) {
  refuseLongLock(state, lock_ms)
  const targets = snapshots.map(name => checkNewSnapshot(state, name))
  for (const { volume } of targets) refuseIncomplete(volume)
  return targets
}

function checkNewSnapshot(state: ClusterState, fullName: string) {
  const { volume: volumeName, snapshot: name } = parseSnapshotName(fullName)
  const volume = findVolume(state, volumeName)
  refuseIfReceiving(state, volume)
  refuseIfConverting(state, volume)
  if (!snapshotsOf(volume).some(one => one.name === name)) return { volume, name }
  throw new ShoalError('exists', `snapshot ${fullName} already exists`, {
    next: `choose another name, or inspect it: shoal snapshot list ${fullName}`,
  })
}
