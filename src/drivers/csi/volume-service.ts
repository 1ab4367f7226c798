// The CSI controller's methods for volumes. It keeps no state: the name identifies a volume, and every
// call can be repeated. It never attaches a volume; the node service does that on the node's own peer.

import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatLimits, raisesLimits } from '../../common/io-limits.ts'
import { isName } from '../../common/names.ts'
import { firstDifference } from '../../common/settings/table.ts'
import { driverSettings } from '../../common/settings/volume.ts'
import { CsiError, orAbsent, required, toCsiError } from './errors.ts'
import type { CapacityRange, ContentSource, volumeMethods } from './messages.ts'
import {
  type Access,
  chooseSize,
  cutPage,
  isSnapshotId,
  labelsFor,
  nameLabel,
  parseAccess,
  parsePage,
  parseParameters,
  parseVolumeId,
  refuseUnknown,
  shoalName,
  sizeBytesMax,
  sizeNeededFor,
  type VolumeParameters,
} from './requests.ts'
import { topologyOf } from './topology.ts'
import { finishCreation, mutableParameters, parameterName, parseOptions } from './volume-options.ts'
import type { Handlers } from './wire.ts'

type Methods = Handlers<typeof volumeMethods>
type Request<K extends keyof Methods> = Parameters<Methods[K]>[0]
type Volume = Reply<'volume.show'>

/**
 * The CSI capabilities of the controller: create, publish, list, capacity, snapshots, list
 * snapshots, clone, expand, single writer and modify.
 */
const rpcTypes = [1, 2, 3, 4, 5, 6, 7, 9, 13, 14]
const sourceLabel = 'csi.source'
const current = { usage: false, current: true }

/** A valid request for a volume. */
interface Wanted extends VolumeParameters {
  name: string
  range: CapacityRange | null
  leastBytes: number
  shared: boolean
  /** The snapshot or volume from which the new volume gets its data; empty for a blank volume. */
  source: string
  labels: Record<string, string>
}

/**
 * The CSI controller methods for volumes. `prefix` starts the names of the volumes that it creates.
 */
export class VolumeService implements Methods {
  readonly #api: ApiClient
  readonly #prefix: string
  readonly #driverName: string

  constructor(api: ApiClient, prefix: string, driverName: string = defaults.csi.driverName) {
    this.#api = api
    this.#prefix = prefix
    this.#driverName = driverName
  }

  async ControllerGetCapabilities() {
    return { capabilities: rpcTypes.map(type => ({ rpc: { type } })) }
  }

  async CreateVolume(request: Request<'CreateVolume'>) {
    const name = shoalName(this.#prefix, required('name', request.name))
    const accesses = required('volume_capabilities', request.volume_capabilities).map(parseAccess)
    refuseUnknown(request.mutable_parameters, mutableParameters)
    const source = parseSource(request.volume_content_source)
    const wanted: Wanted = {
      ...parseParameters({ ...request.parameters, ...request.mutable_parameters }),
      name,
      range: request.capacity_range,
      leastBytes: sizeNeededFor(accesses),
      shared: accesses.some(one => one.isShared),
      source,
      labels: {
        ...labelsFor(request.name, request.parameters),
        ...(source && { [sourceLabel]: source }),
      },
    }
    // A retry must succeed even if its source has been deleted in the meantime.
    const existing = await orAbsent(this.#show(name))
    if (existing) refuseDifferent(existing, wanted)
    const volume = existing ?? (await this.#create(wanted))
    await finishCreation(this.#api, volume, wanted.options)
    const volume_context: Record<string, string> = wanted.via === 'auto' ? {} : { via: wanted.via }
    return {
      volume: {
        ...describe(volume),
        volume_context,
        accessible_topology: [topologyOf(this.#driverName)],
        content_source: request.volume_content_source,
      },
    }
  }

  async #create(wanted: Wanted): Promise<Volume> {
    const { name, policy, shared, labels, source, range, leastBytes, blockSize } = wanted
    const { encrypt, settings } = wanted.options
    const common = { ...settings, policy, shared, labels, encrypt, if_absent: true }
    if (source === '') {
      await this.#checkPolicy(policy ?? defaults.policyName, wanted)
      const fields = {
        size: chooseSize(range, leastBytes),
        block_size: blockSize ?? defaults.blockSize,
      }
      return this.#api.call('volume.create', { body: { name, ...fields, ...common } })
    }
    const params = { name: source }
    const isSnapshot = isSnapshotId(source)
    const found = await this.#api.call(isSnapshot ? 'snapshot.show' : 'volume.show', {
      params,
      query: current,
    })
    const origin = 'volume_id' in found ? await this.#volumeOf(found) : found
    await this.#checkPolicy(policy ?? origin?.policy ?? defaults.policyName, wanted)
    const body = { names: [name], size: chooseSize(range, found.size), ...common }
    const [clone] = await this.#api.call(isSnapshot ? 'volume.clone' : 'volume.clone_current', {
      params,
      body,
    })
    return clone!
  }

  /**
   * Returns the volume of a snapshot, even a deleted one. Only a list has a volume that was purged,
   * and only `NAME~ID` finds one in the recycle bin.
   */
  async #volumeOf({ volume, volume_id: id }: Reply<'snapshot.show'>): Promise<Volume | undefined> {
    const query = { ...current, after: id - 1, limit: 1 }
    const [listed] = await this.#api.call('volume.list', { query })
    const shown = () =>
      orAbsent(this.#show(volume)).catch(thrown => {
        // A project's token can clone a shared image, but cannot see its volume.
        if (thrown instanceof ShoalError && thrown.code === 'denied') return null
        throw thrown
      })
    const found = listed?.id === id ? listed : await shown()
    return found?.id === id ? found : undefined
  }

  /**
   * Checks the policy of a storage class before the volume is created, so that a wrong class leaves
   * nothing behind.
   */
  async #checkPolicy(name: string, { options }: Wanted): Promise<void> {
    const show = () => orAbsent(this.#api.call('policy.show', { params: { name } }))
    const policy = isName(name) ? await show() : null
    // The default policy is created with its first volume.
    if (!policy && name !== defaults.policyName)
      throw new CsiError(
        'INVALID_ARGUMENT',
        `policy ${name} does not exist; next: shoal policy list`,
      )
    // A new volume has no limit of its own that `none` could remove.
    const { iops_max, bandwidth_max } = options.settings
    const limits = { iops_max: iops_max ?? undefined, bandwidth_max: bandwidth_max ?? undefined }
    if (!policy || !raisesLimits(policy.limits, limits)) return
    const message = `the storage class exceeds the limits of policy ${name}, ${formatLimits(policy.limits)}`
    throw new CsiError('INVALID_ARGUMENT', message)
  }

  async DeleteVolume({ volume_id: name }: Request<'DeleteVolume'>) {
    if (!isName(required('volume_id', name))) return {}
    const volume = await orAbsent(this.#show(name))
    if (!volume) return {}
    const query = { keep_snapshots: true }
    await orAbsent(this.#api.call('volume.delete', { params: { name }, query, ifId: volume.id }))
    return {}
  }

  async ControllerPublishVolume(request: Request<'ControllerPublishVolume'>) {
    const node = required('node_id', request.node_id)
    const access = parseAccess(request.volume_capability)
    const volume = await this.#show(parseVolumeId(request.volume_id))
    if (!isName(node)) throw new CsiError('NOT_FOUND', `peer ${node} does not exist`)
    await this.#api.call('peer.show', { params: { name: node } })
    refuseUnsuitable(volume, access)
    refuseIfUsedElsewhere(volume, node)
    return {}
  }

  /**
   * Takes a volume away from a node. The node is fenced, because it may have died without
   * unmounting the volume, and the next node is about to write.
   */
  async ControllerUnpublishVolume({
    volume_id: name,
    node_id,
  }: Request<'ControllerUnpublishVolume'>) {
    if (!isName(required('volume_id', name))) return {}
    const volume = await orAbsent(this.#show(name))
    if (!volume) return {}
    const same = { params: { name }, ifId: volume.id }
    for (const peer of node_id === '' ? volume.attachments.map(one => one.peer) : [node_id])
      await orAbsent(this.#api.call('volume.release', { ...same, body: { peer, force: true } }))
    return {}
  }

  async ValidateVolumeCapabilities({
    volume_id,
    volume_capabilities,
  }: Request<'ValidateVolumeCapabilities'>) {
    required('volume_capabilities', volume_capabilities)
    const volume = await this.#show(parseVolumeId(volume_id))
    try {
      for (const capability of volume_capabilities)
        refuseUnsuitable(volume, parseAccess(capability))
      return { confirmed: { volume_capabilities } }
    } catch (thrown) {
      return { message: toCsiError(thrown).message }
    }
  }

  async ListVolumes(request: Request<'ListVolumes'>) {
    const own = { prefix: this.#prefix, label: [nameLabel], active: true }
    const found = await this.#api.call('volume.list', {
      query: { ...own, ...current, ...parsePage(request) },
    })
    const { items, next_token } = cutPage(found, request.max_entries)
    return { entries: items.map(one => ({ volume: describe(one) })), next_token }
  }

  /**
   * Tells Kubernetes how much space a storage class has. Volumes are thin, so one may exceed the
   * free space, if there is any and its project allows it.
   */
  async GetCapacity({ parameters }: Request<'GetCapacity'>) {
    const { policy, options } = parseParameters(parameters)
    const { policies, projects, raw } = await this.#api.call('capacity.show')
    const project = projects.find(one => this.#prefix.startsWith(one.prefix))
    const only = project?.policies?.length === 1 ? project.policies[0] : undefined
    const name = policy ?? project?.default_policy ?? only ?? defaults.policyName
    const isAllowed = project?.policies?.includes(name) ?? true
    // The default policy is created with its first volume, whose pod waits for this capacity.
    const beforeCreation =
      name === defaults.policyName ? Math.floor((raw.total - raw.used) / defaults.copies) : 0
    const found = policies.find(one => one.name === name)
    const inPolicy = found ? (found.available ?? 0) : beforeCreation
    const inPool = isAllowed ? inPolicy : 0
    const size = project?.room?.size ?? sizeBytesMax
    const available = Math.min(inPool, size, project?.room?.used ?? Infinity)
    const thinMax = available > 0 ? Math.min(size, sizeBytesMax) : 0
    return {
      available_capacity: available,
      maximum_volume_size: { value: options.settings.thick ? available : thinMax },
    }
  }

  async ControllerExpandVolume({ volume_id, capacity_range }: Request<'ControllerExpandVolume'>) {
    required('capacity_range', capacity_range)
    const volume = await this.#show(parseVolumeId(volume_id))
    const size = chooseSize(capacity_range, volume.size)
    if (size > volume.size)
      await this.#api.call('volume.resize', {
        params: { name: volume.name },
        body: { size },
        ifId: volume.id,
      })
    // A raw device needs the call too, which waits until the node has seen the new size.
    return { capacity_bytes: size, node_expansion_required: true }
  }

  /** Applies an attribute class. A limit that it does not name stays, as the specification requires. */
  async ControllerModifyVolume({
    volume_id,
    mutable_parameters,
  }: Request<'ControllerModifyVolume'>) {
    const { name, id } = await this.#show(parseVolumeId(volume_id))
    refuseUnknown(mutable_parameters, mutableParameters)
    const body = parseOptions(mutable_parameters).settings
    if (Object.keys(body).length === 0) return {}
    await this.#api.call('volume.set', { params: { name }, body, ifId: id }).catch(thrown => {
      // Only this code makes Kubernetes mark the change as infeasible.
      if (thrown instanceof ShoalError && thrown.code === 'denied')
        throw new CsiError('INVALID_ARGUMENT', toCsiError(thrown).message)
      throw thrown
    })
    return {}
  }

  #show(name: string): Promise<Volume> {
    return this.#api.call('volume.show', { params: { name }, query: current })
  }
}

/**
 * Checks that a volume can be given to `node`.
 * @throws CsiError `FAILED_PRECONDITION` if another peer than `node` has the volume exclusively.
 */
export function refuseIfUsedElsewhere({ name, shared, attachments }: Volume, node: string): void {
  const holder = attachments.find(one => one.peer !== node)?.peer
  if (shared || holder === undefined) return
  throw new CsiError(
    'FAILED_PRECONDITION',
    `${name} is still attached on ${holder}; if Kubernetes no longer uses it there: shoal volume release ${name} --peer ${holder}`,
  )
}

function describe({ name, size }: Volume) {
  return { volume_id: name, capacity_bytes: size }
}

function parseSource(source: ContentSource | null): string {
  if (source?.volume) return parseVolumeId(source.volume.volume_id)
  if (!source?.snapshot) return ''
  const id = required('snapshot_id', source.snapshot.snapshot_id)
  if (isSnapshotId(id)) return id
  throw new CsiError('NOT_FOUND', `snapshot ${id} does not exist`)
}

function refuseDifferent(volume: Volume, wanted: Wanted): void {
  if (!(nameLabel in volume.labels)) {
    const advice = `to use its data, create a PersistentVolume with the volumeHandle ${volume.name}`
    throw new CsiError('ALREADY_EXISTS', `${volume.name} exists with another owner; ${advice}`)
  }
  const { required_bytes = 0, limit_bytes = 0 } = wanted.range ?? {}
  const isEqual = {
    size: volume.size >= required_bytes && volume.size <= (limit_bytes || sizeBytesMax),
    owner: volume.labels[nameLabel] === wanted.labels[nameLabel],
    source: (volume.labels[sourceLabel] ?? '') === wanted.source,
    policy: volume.policy === (wanted.policy ?? volume.policy),
    // A clone has the block size of its source.
    'block size':
      wanted.source !== '' || volume.block_size === (wanted.blockSize ?? defaults.blockSize),
    'access mode': volume.shared === wanted.shared,
    encryption: volume.encrypted || !wanted.options.encrypt,
  }
  // `finishCreation` reserves the space that an interrupted attempt has not.
  const { thick: _, ...settings } = wanted.options.settings
  const setting = firstDifference(driverSettings, volume.settings, settings)
  const different =
    Object.entries(isEqual).find(([, holds]) => !holds)?.[0] ?? (setting && parameterName(setting))
  if (different)
    throw new CsiError('ALREADY_EXISTS', `${volume.name} exists with another ${different}`)
}

function refuseUnsuitable({ name, shared }: Volume, { isShared, fileSystem }: Access): void {
  if (isShared && !shared)
    throw new CsiError('INVALID_ARGUMENT', `${name} was not created for several nodes`)
  if (fileSystem && shared)
    throw new CsiError(
      'INVALID_ARGUMENT',
      `${name} is shared, and can be used only as a block device`,
    )
}
