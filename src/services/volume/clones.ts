// Implements `shoal volume clone`. The clones appear in one batch with their final size and
// settings, so that a failure leaves nothing half-made. The API routes call this service.

import { refuseSmaller } from '../../common/clone-size.ts'
import { ShoalError } from '../../common/errors.ts'
import { differentError, notKept, refuseDifferent } from '../../common/if-absent.ts'
import { limitsInForce } from '../../common/io-limits.ts'
import { checkLabels, cloneSourceLabel, includesLabels, type Labels } from '../../common/labels.ts'
import { checkNewVolumeName, isSnapshotName } from '../../common/names.ts'
import type { Random } from '../../common/random.ts'
import type { Caller } from '../../common/roles.ts'
import { pickSettings } from '../../common/settings/table.ts'
import { type VolumeSettings, volumeSettings } from '../../common/settings/volume.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { writeCommands } from '../../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { isEncrypted } from '../../data/state.ts'
import { volumeNamed } from '../../data/state-delta.ts'
import { projectLookup, projectPolicyOf } from '../../state/documents/projects.ts'
import { expectSourceWipes } from '../../state/documents/source-wipes.ts'
import { newKey } from '../../state/keys.ts'
import { findSnapshot, findVolume, fullName, parentOf } from '../../state/lookups.ts'
import { findSnapshotsAt } from '../../state/snapshot-choice.ts'
import { refuseOvercommit } from '../cluster/capacity/space-limits.ts'
import { sweepAdvice } from '../cluster/sweeps.ts'
import type { PresenceOf } from '../cluster/views.ts'
import { expiryCommand } from './clone-lifetime.ts'
import { finishThick, isTaken, settingRules } from './if-absent.ts'
import { checkNewSettings, createVolumes } from './settings.ts'
import { refuseRepeated } from './snapshots/guards.ts'
import type { Snapshots } from './snapshots/snapshots.ts'
import { readIndexUsage, refuseFullIndex } from './snapshots/space.ts'
import { type VolumeView, volumeViews } from './volume-view.ts'
import { checkSize, choosePolicy, refuseTaken } from './volumes.ts'

/** The cluster refuses to clone a volume with this many ancestors (`ANCESTORS_MAX` of the crate `state`). */
const ancestorsMax = 8
/** The most ancestors that a new clone may have without being flattened at once. */
const generationsMax = ancestorsMax - 2
/**
 * The lifetime of the temporary snapshot from which a volume is cloned, in case the request dies
 * before it deletes that snapshot.
 */
const temporaryMs = 600_000

/** Parameters of `shoal volume clone`. A null `policy` means that of the source. */
export interface NewClones extends Partial<VolumeSettings> {
  names: string[]
  policy: string | null
  labels?: Labels
  /** The size of the clones in bytes; by default the size of the source. */
  size?: number
  /** Give the clones a key of their own. Otherwise they are encrypted like the source. */
  encrypt?: boolean | undefined
  /** Selects the newest snapshot of the source volume that was taken until this time. */
  at_ms?: number | undefined
  /** The time after which the clones are purged. */
  keep_ms?: number | undefined
  /** Accept equal clones of these names. */
  if_absent?: boolean
}

/** Dependencies of `Clones`. */
export interface ClonesInit {
  snapshots: Snapshots
  random: Random
  presenceOf: PresenceOf
}

/** The service that creates clones. */
export class Clones {
  readonly #cluster: ClusterPort
  readonly #init: ClonesInit

  constructor(cluster: ClusterPort, init: ClonesInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Creates writable volumes, all or none, from a snapshot or from the current content of a volume.
   * @throws ShoalError `exists` if a name is taken; `no_space` if an index is too full or a quota is
   *   exceeded; `refused` if the size is less than that of the source; the errors of `checkNewSettings`.
   */
  async create(
    named: string,
    wanted: NewClones,
    { caller, signal }: { caller: Caller; signal?: AbortSignal },
  ): Promise<VolumeView[]> {
    const { names } = wanted
    const { shared: _, ...settings } = pickSettings(volumeSettings, wanted)
    refuseRepeated(names)
    const state = await this.#cluster.state()
    const source =
      wanted.at_ms === undefined
        ? named
        : fullName(findSnapshotsAt(state, [named], wanted.at_ms)[0]!)
    const origin = describeSource(state, source)
    // A retry comes later, when the same time of day or age may select another snapshot.
    const key = source === named ? origin.key : `history ${origin.volume.id}`
    // A flatten removes the parent, so only a label can show a later retry where the data came from.
    const marker = wanted.if_absent && { [cloneSourceLabel]: key }
    const labels = checkLabels({ ...wanted.labels, ...marker })
    try {
      const request = { ...wanted, labels, settings, caller }
      const policy = checkClones(state, source, request)
      refuseFullIndex(state, policy, await readIndexUsage(this.#cluster))
      if (origin.owned) return await this.#clone(source, request, false)
      return await this.#cluster.provided(
        now => checkClones(now, source, request),
        () => this.#cloneVolume(source, request, signal),
      )
    } catch (thrown) {
      if (!wanted.if_absent || !isTaken(thrown)) throw thrown
      return this.#findEqual(wanted, labels)
    }
  }

  async #cloneVolume(volume: string, request: Request, signal?: AbortSignal) {
    const { snapshots, random } = this.#init
    const name = `${volume}@clone-${random.hex(8)}`
    const temporary = { snapshots: [name], keep_ms: temporaryMs, lock_ms: null, freeze: false }
    await snapshots.create({ ...temporary, force: true }, signal)
    try {
      return await this.#clone(name, request, true)
    } catch (thrown) {
      // If this fails too, the snapshot expires.
      await snapshots.delete([name], { force: false, dry_run: false }).catch(() => undefined)
      throw thrown
    }
  }

  async #clone(source: string, request: Request, isTemporary: boolean) {
    const { names, labels, keep_ms } = request
    const { state, volumes } = await createVolumes(this.#cluster, async state => {
      const policy = checkClones(state, source, request)
      const { volume, snapshot } = findSnapshot(state, source)
      const options = {
        size_bytes: request.size ?? null,
        shared: request.shared ?? false,
        flatten: countAncestors(state, volume) >= generationsMax,
        delete_snapshot: isTemporary,
        ...(await newKey(this.#cluster, request.encrypt)),
      }
      const fields = { volume: volume.id, snapshot: snapshot.id, policy, names, labels, options }
      const command = { type: 'clone_snapshot', ...fields } as const
      const size_bytes = request.size ?? snapshot.size_bytes
      const wipes = options.key ? expectSourceWipes(state, volume, options.key.id) : []
      const settings = withLimitsOf(volume, request)
      const completion = (id: number) => [
        ...writeCommands(wipes),
        ...(keep_ms === undefined ? [] : [expiryCommand(state, id, keep_ms)]),
      ]
      return { command, size_bytes, policy, settings, completion }
    })
    return volumeViews(state, this.#init.presenceOf, undefined, volumes)
  }

  async #findEqual(request: NewClones, labels: Labels) {
    const { names, size = 0, policy } = request
    const state = await this.#cluster.state()
    const records = names.flatMap(name => volumeNamed(state, name) ?? [])
    const views = volumeViews(state, this.#init.presenceOf, undefined, records)
    if (views.length < names.length)
      throw differentError(views[0]?.name ?? names[0]!, 'the clones that were created with it')
    for (const view of views) {
      if (view.labels[cloneSourceLabel] !== labels[cloneSourceLabel])
        throw differentError(view.name, 'source')
      await refuseDifferent(view.name, request, view, {
        ...settingRules(state, view.name, request),
        names: true,
        at_ms: true,
        keep_ms: (request.keep_ms ?? null) === view.keep_ms,
        // A clone may have grown since its creation.
        size: size <= view.size,
        policy: policy === null || policy === view.policy,
        labels: includesLabels(view.labels, labels),
        encrypt: !request.encrypt || view.encrypted,
        if_absent: notKept,
      })
    }
    await finishThick(this.#cluster, names, request)
    const now = await this.#cluster.state()
    const clones = names.map(name => findVolume(now, name))
    return volumeViews(now, this.#init.presenceOf, undefined, clones)
  }
}

type Request = NewClones & { labels: Labels; settings: Partial<VolumeSettings>; caller: Caller }

/** Checks that the clones can be created, and returns the ID of their policy. */
function checkClones(state: ClusterState, source: string, request: Request): number {
  const { names, size, settings, caller } = request
  const { volume, sizeBytes } = describeSource(state, source)
  for (const name of names) refuseTaken(state, checkNewVolumeName(name))
  if (size !== undefined) refuseSmaller(source, checkSize(size, volume.block_size), sizeBytes)
  const projectOf = projectLookup(state)
  // A clone of an image gets the policy of its project, and one within a project that of its source.
  const isOfImage = projectOf(names[0]!) !== projectOf(volume.name)
  const wanted = request.policy ?? (isOfImage ? projectPolicyOf(state, names[0]!) : null)
  const policy = wanted === null ? volume.policy : choosePolicy(state, wanted, names[0]!).id
  const encrypt = request.encrypt || isEncrypted(volume)
  checkNewSettings(
    state,
    { name: names[0]!, policy, encrypt, own: volume.limits },
    settings,
    caller,
  )
  refuseOvercommit(state, policy, names.length * (size ?? sizeBytes))
  return policy
}

/** Adds the source's own I/O limits to the settings of its clones. A token with a prefix cannot remove one. */
function withLimitsOf(
  { limits }: VolumeRecord,
  { settings, caller }: Request,
): Partial<VolumeSettings> {
  if (caller.prefix === null) return { ...limits, ...settings }
  return { ...settings, ...limitsInForce(settings, limits) }
}

function describeSource(state: ClusterState, name: string) {
  if (!isSnapshotName(name)) {
    const volume = findVolume(state, name)
    return { volume, owned: null, key: `volume ${volume.id}`, sizeBytes: volume.size_bytes }
  }
  const owned = findSnapshot(state, name)
  const { id, size_bytes: sizeBytes } = owned.snapshot
  return { volume: owned.volume, owned, key: `snapshot ${id}`, sizeBytes }
}

/**
 * Checks that the snapshots of a volume can be cloned once it is deleted. Nothing flattens a deleted volume,
 * so the snapshots of one at the deepest generation could never be read again.
 * @throws ShoalError `busy`.
 */
export function refuseUnclonable(state: ClusterState, volume: VolumeRecord): void {
  if (countAncestors(state, volume) < ancestorsMax) return
  throw new ShoalError('busy', `the snapshots of ${volume.name} cannot be kept until it is flat`, {
    why: `it is a clone of the ${ancestorsMax}th generation, so they could never be cloned`,
    next: volume.parent?.is_flattening
      ? sweepAdvice(state, volume)
      : `shoal volume flatten ${volume.name} --wait`,
  })
}

function countAncestors(state: ClusterState, volume: VolumeRecord): number {
  const parent = parentOf(state, volume)
  return parent ? 1 + countAncestors(state, parent.volume) : 0
}
