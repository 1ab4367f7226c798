// Implements `shoal attach` and `shoal detach`, which expose volumes as local block devices. The
// data process creates and serves the devices; this service loads the kernel driver, maintains the
// links in /dev/shoal and explains refusals.

import type { Static } from 'typebox'
import { isOutage, ShoalError } from '../common/errors.ts'
import { whyUblkFails } from '../common/ublk-probe.ts'
import { isMoveTarget, refuseIncomplete } from '../common/unfinished-imports.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { DataMethods, ListDevicesParams, ServedDevice } from '../data/protocol.ts'
import { attachmentOn, type ClusterState, type VolumeRecord } from '../data/state.ts'
import { volumeNamed } from '../data/state-delta.ts'
import type { Fstab } from '../filesystems/fstab.ts'
import { findHolders } from '../filesystems/holders.ts'
import { mappingsOn, StaleMappings } from '../filesystems/mappings.ts'
import { mayActivate } from '../state/documents/activations.ts'
import { growthLimitOf } from '../state/documents/growth-limits.ts'
import { type AttachSettings, attachOptions } from '../state/exports/attach-options.ts'
import {
  attachedElsewhereError,
  isAttachedElsewhere,
  refuseIfAttached,
  refuseIfPeerRemoved,
} from '../state/exports/held-elsewhere.ts'
import { servedBy } from '../state/exports/held-names.ts'
import { findAttachable, withAttachable } from '../state/exports/readers.ts'
import { refuseIfReceiving } from '../state/exports/transfer-exports.ts'
import { refuseUnlessOwner } from '../state/exports/workloads.ts'
import { volumeWithId } from '../state/lookups.ts'
import { attachWithAnyDriver } from './auto-driver.ts'
import { deviceNumbers, revokeFromContainers } from './container-nodes.ts'
import { canUblkGrow, isDriverLoaded } from './drivers.ts'
import type { LinkClaims } from './link-claims.ts'
import type { DeviceLinks } from './links.ts'
import type { DeviceSchema } from './schemas.ts'
import { StuckDevices } from './stuck-devices.ts'

/** How long the data process may take to undo an attachment whose device has failed. */
const rollbackMs = 15_000

/** Parameters of `shoal attach`. */
export interface AttachRequest extends AttachSettings {
  volume: string
  via: 'auto' | 'ublk' | 'nbd'
  read_only: boolean
  /** Number of queues; 0 lets the data process choose. */
  queues: number
  /** Fence the attachment of any other peer that holds the volume. */
  takeover: boolean
}

/** A device or export that this peer serves. `path` is the kernel's device node, if any. */
export type DeviceView = Static<typeof DeviceSchema>

/** Loads the kernel driver for a front end, on a best-effort basis. */
export type DriverLoader = (via: AttachRequest['via'] | 'export') => Promise<void>

/** Dependencies of `Devices`. `selfId` returns the ID of the local peer. */
export interface DevicesInit {
  cluster: ClusterPort
  links: DeviceLinks
  claims: LinkClaims
  fstab: Fstab
  selfId: () => number | null
  loadDriver: DriverLoader
}

/** The service that attaches and detaches the block devices of this peer. */
export class Devices {
  /**
   * The device-mapper and md devices that forced detaches could not remove from the detached
   * devices.
   */
  readonly staleMappings = new StaleMappings()
  readonly stuck = new StuckDevices(() => this.#cluster.data.request('device.stuck', {}))
  readonly #cluster: ClusterPort
  readonly #links: DeviceLinks
  readonly #claims: LinkClaims
  readonly #fstab: Fstab
  readonly #selfId: () => number | null
  readonly #loadDriver: DriverLoader
  #lastLinkChange: Promise<unknown> = Promise.resolve()

  constructor(init: DevicesInit) {
    this.#cluster = init.cluster
    this.#links = init.links
    this.#claims = init.claims
    this.#fstab = init.fstab
    this.#selfId = init.selfId
    this.#loadDriver = init.loadDriver
  }

  async list(filter: ListDevicesParams = {}): Promise<DeviceView[]> {
    const served = await this.#cluster.data.request('device.list', filter)
    return Promise.all(served.map(one => this.#view(one)))
  }

  /**
   * Attaches a volume on this peer, and returns once the device serves I/O. A snapshot is always
   * attached read-only. Idempotent.
   * @throws ShoalError `not_found`; `busy` if another peer holds the volume; `unsupported` without
   *   a kernel driver; `conflict` if another daemon owns the link, /etc/fstab expects another volume
   *   there or would mount a driver's volume, or this peer is being removed.
   */
  async attach(wanted: AttachRequest): Promise<DeviceView> {
    refuseIfPeerRemoved(await this.#cluster.state(), this.#selfId())
    return withAttachable(this.#cluster, wanted.volume, this.#selfId(), volume =>
      this.#attach(volume, wanted),
    )
  }

  /**
   * Checks that /etc/fstab does not mount a volume at boot.
   * @throws ShoalError `conflict` if a line of `shoal mount --persist` mounts the volume here.
   */
  refusePersistent(volume: string): Promise<void> {
    return this.#fstab.refuseMounted(this.#links.path(volume))
  }

  async #attach(volume: VolumeRecord, wanted: AttachRequest): Promise<DeviceView> {
    const state = await this.#cluster.state()
    const { via, queues, takeover } = wanted
    const read_only = wanted.read_only || volume.reader !== null
    const options = attachOptions(state, wanted)
    const request = { volume: wanted.volume, via, read_only, queues, takeover, options }
    refuseIfReceiving(state, volume)
    if (!(wanted.transient && isMoveTarget(volume))) refuseIncomplete(volume)
    refuseUnlessOwner(state, volume.id, this.#selfId(), wanted)
    await this.#refuseForeignLink(request.volume)
    await this.#fstab.refuseOtherVolume(this.#links.path(request.volume), servedBy(volume).id)
    const excludesMount = volume.reader === null && isForDriver(options)
    if (excludesMount && (await this.#served(request.volume))?.state !== 'active')
      await this.refusePersistent(request.volume)
    await this.#loadDriver(request.via)
    const attached = await this.#createDevice(state, volume, request).catch(thrown =>
      this.#explain(thrown, request),
    )
    this.#cluster.invalidate()
    const served = await this.#served(attached.device)
    await this.#undoIfRenamed(state, volume, served?.volume_id)
    await this.#changeLinks(async () => {
      await this.#updateClaims().catch(leaveToSync)
      await this.#setLink(request.volume, attached.device)
    })
    return this.#view(
      served ?? {
        volume_id: volume.id,
        exported: false,
        volume: request.volume,
        path: attached.device,
        kind: attached.kind,
        state: 'active',
        reason: null,
        head_epoch: 0,
        generation: attached.generation,
        clients: 0,
      },
    )
  }

  #createDevice(
    state: ClusterState,
    volume: VolumeRecord,
    request: DataMethods['volume.attach']['params'],
  ) {
    const attach = (via: typeof request.via) =>
      this.#cluster.data.request('volume.attach', { ...request, via })
    const hasDevice = (record: VolumeRecord | undefined) =>
      record !== undefined && (attachmentOn(record, this.#selfId())?.via ?? 'export') !== 'export'
    if (request.via !== 'auto' || hasDevice(volume)) return attach(request.via)
    const isUndone = async () =>
      !hasDevice(volumeWithId(await this.#cluster.state(0), volume.id)) || undefined
    return attachWithAnyDriver(attach, growthLimitOf(state, volume.id) !== null, {
      isLoaded: isDriverLoaded,
      canUblkGrow,
      whyUblkFails,
      awaitRollback: () => this.#cluster.until(rollbackMs, isUndone),
    })
  }

  /**
   * The data process attaches a volume by its name, outside of any transaction. After a rename
   * since the state `before`, it has attached the volume under a name that is gone, or the volume
   * `attachedId` that has that name now.
   */
  async #undoIfRenamed(before: ClusterState, volume: VolumeRecord, attachedId?: number) {
    if (volume.reader !== null || volume.attachments.length > 0) return
    const state = await this.#cluster.state()
    if (volumeWithId(state, volume.id)?.name === volume.name) return
    const id = attachedId ?? volumeNamed(state, volume.name)?.id ?? volume.id
    const [earlier, attached] = [volumeWithId(before, id), volumeWithId(state, id)]
    if (attached && !(earlier && attachmentOn(earlier, this.#selfId()))) {
      await this.#cluster.data.request('volume.detach', { volume: attached.name, force: false })
      this.#cluster.invalidate()
    }
    throw new ShoalError('not_found', `volume ${volume.name} has just been renamed`, {
      next: 'list the volumes: shoal volume list',
    })
  }

  /** Returns whether this peer has attached the volume `name` for a guest, a pod, a service or an export. */
  async isHeldByDriver(name: string): Promise<boolean> {
    const volume = volumeNamed(await this.#cluster.state(0), name)
    const attachment = volume && attachmentOn(volume, this.#selfId())
    return attachment ? isForDriver(attachment) : false
  }

  async #explain(thrown: unknown, { volume: name, takeover }: AttachRequest): Promise<never> {
    const hasNoDriver = thrown instanceof ShoalError && thrown.code === 'unsupported'
    if (!isAttachedElsewhere(thrown) && !hasNoDriver) throw thrown
    this.#cluster.invalidate()
    const state = await this.#cluster.state()
    const volume = findAttachable(state, name, this.#selfId())
    // Without a driver, the holder was never checked. Do not suggest an export that would be
    // refused as well.
    if (hasNoDriver && (takeover || !this.#isServedElsewhere(state, volume)))
      throw exportInstead(thrown, takeover ? `${name} --takeover` : name)
    throw attachedElsewhereError(state, volume, `shoal attach ${name}`) ?? thrown
  }

  #isServedElsewhere(state: ClusterState, { shared, attachments }: VolumeRecord): boolean {
    const holder = state.peers.find(peer => !shared && peer.id === attachments[0]?.peer)
    return holder !== undefined && holder.id !== this.#selfId() && holder.state !== 'down'
  }

  /**
   * Detaches a device. `name` is the volume name, or the device path if the name is ambiguous. A
   * forced detach also removes the mappings on the device, such as those of LVM.
   * @throws ShoalError `not_found`; `conflict` or `busy` if the volume has no device on this peer.
   */
  async detach(name: string, force: boolean): Promise<void> {
    const served = await this.#served(name)
    if (!served) await this.#refuseUnattached(name).catch(markAbsent)
    const path = served && !hasLostPath(served) ? served.path : null
    const mappings = force && served?.path ? await mappingsOn(served.path) : []
    const numbers = path === null ? [] : await deviceNumbers(path)
    await this.#cluster.data
      .request('volume.detach', { volume: name, force })
      .catch(thrown => rethrowWithHolders(thrown, served?.path))
    this.#cluster.invalidate()
    await this.#changeLinks(async () => {
      if (path) await this.#links.removeAll(path)
      await this.#updateClaims().catch(leaveToSync)
    })
    if (served?.path) await this.staleMappings.remove(served.volume, served.path, mappings)
    await revokeFromContainers(numbers)
  }

  /**
   * Refuses to detach a volume that this peer does not hold. A fenced device may be detached here,
   * whichever peer holds the volume now.
   */
  async #refuseUnattached(name: string): Promise<void> {
    const state = await this.#cluster.state()
    const self = this.#selfId()
    const volume = findAttachable(state, name, self)
    if (volume.fenced.some(one => one.peer === self)) return
    const own = attachmentOn(volume, self)
    if (!own && !volume.shared) refuseIfAttached(state, volume)
    if (own?.via === 'export') refuseExported(state, volume, own.peer)
    if (own) return
    throw new ShoalError('conflict', `${name} is not attached here`, {
      next: 'list the attached volumes: shoal device list',
    })
  }

  /**
   * Updates the links to match the served devices, after a restart or a rename. A link to a live
   * device of another daemon is left alone.
   */
  syncLinks(): Promise<void> {
    return this.#changeLinks(() => this.#matchLinks())
  }

  /**
   * Updates the links before the reply to a change of a volume, because the caller's next command may
   * use them. The change is committed, so a failure is left to the next `syncLinks`.
   */
  followChange(): Promise<void> {
    return this.syncLinks().catch(leaveToSync)
  }

  /**
   * Runs `change` after all earlier ones. Every attach and detach also triggers `syncLinks`, which
   * would otherwise race with it for the same link.
   */
  #changeLinks(change: () => Promise<void>): Promise<void> {
    const changed = this.#lastLinkChange.then(change)
    this.#lastLinkChange = changed.catch(() => undefined)
    return changed
  }

  async #matchLinks(): Promise<void> {
    const served = (await this.#cluster.data.request('device.list', { only_devices: true })).filter(
      isDevice,
    )
    for (const one of served) if (one.path === null) await this.#loadDriver(one.kind)
    const linked = served.filter(one => !hasLostPath(one) && !isSuperseded(one, served))
    for (const link of await this.#links.list()) {
      const owners = served.filter(one => one.path === link.device)
      const isRight = linked.some(one => owners.includes(one) && one.volume === link.volume)
      if (owners.length === 0 || isRight) continue
      await this.#links.remove(link.volume, link.device)
      if (owners.every(hasLostPath)) await revokeFromContainers(await deviceNumbers(link.device))
    }
    try {
      await this.#updateClaims(served)
    } finally {
      // The devices need their links even if the system disk is full.
      for (const one of linked.toSorted((a, b) => a.volume_id - b.volume_id)) {
        if (one.path && !(await this.#foreignLink(one.volume, served)))
          await this.#setLink(one.volume, one.path)
      }
    }
  }

  /**
   * Lists the volumes that may get links in /dev/disk. Those whose devices are still starting count
   * too, because a mount by UUID takes the first device that gets the link.
   */
  async #updateClaims(known?: ServedDevice[]): Promise<void> {
    const served =
      known ?? (await this.#cluster.data.request('device.list', { only_devices: true }))
    const state = await this.#cluster.state()
    const live = served.filter(
      one => isDevice(one) && !hasLostPath(one) && !isSuperseded(one, served),
    )
    const devices = new Map(live.map(one => [one.volume_id, one.path]))
    const claimants = state.volumes.filter(volume => {
      const attachment = attachmentOn(volume, this.#selfId())
      const hasDevice = attachment ? attachment.via !== 'export' : devices.has(volume.id)
      return hasDevice && !attachment?.no_probe && !this.#links.isUnprobed(volume.name)
    })
    await this.#claims.update(
      state,
      claimants.map(volume => ({ volume, device: devices.get(volume.id) ?? null })),
    )
  }

  async #served(volume: string): Promise<ServedDevice | undefined> {
    const served = await this.#cluster.data.request('device.list', { only_devices: true })
    const found = served.filter(one => [one.volume, one.path].includes(volume) && isDevice(one))
    return found.find(one => one.state !== 'fenced') ?? found[0]
  }

  async #refuseForeignLink(volume: string): Promise<void> {
    const served = await this.#cluster.data.request('device.list', { only_devices: true })
    const device = await this.#foreignLink(volume, served)
    if (device === null) return
    throw new ShoalError('conflict', `${this.#links.path(volume)} already points to ${device}`, {
      why: 'another daemon on this machine has attached a volume of that name',
      next: 'detach it there first, or rename this volume',
    })
  }

  /**
   * Returns the target of a volume's link if that leads to a live device of another daemon. Daemons
   * on one machine share /dev/shoal.
   */
  async #foreignLink(volume: string, served: ServedDevice[]): Promise<string | null> {
    const device = await this.#links.read(volume)
    if (device === null || served.some(one => one.path === device)) return null
    return (await deviceExists(device)) ? device : null
  }

  async #setLink(volume: string, device: string): Promise<void> {
    const state = await this.#cluster.state().catch(() => null)
    const record =
      state &&
      (volumeNamed(state, volume) ??
        state.readers.find(one => one.name === volume && one.reader === this.#selfId()))
    const attachment = record && attachmentOn(record, this.#selfId())
    const marks = attachment && {
      noProbe: attachment.no_probe === true,
      noActivation: !mayActivate(state, record.id),
      claims: this.#claims.propertiesOf(record.id),
    }
    await this.#links.set(volume, device, marks ?? null).catch(() => undefined)
  }

  async #view(served: ServedDevice): Promise<DeviceView> {
    const path = served.path ?? ''
    const isLinked =
      isDevice(served) && path !== '' && (await this.#links.read(served.volume)) === path
    return {
      volume: served.volume,
      device: isLinked ? this.#links.path(served.volume) : path,
      path,
      kind: served.kind,
      state: served.state,
      reason: served.reason ?? null,
      size: served.size_bytes ?? null,
      resize_error: served.resize_error ?? null,
      generation: served.generation,
      clients: served.clients,
    }
  }
}

/** Ignores an error of a step that `syncLinks` repeats, and reports if it fails again. */
function leaveToSync(): void {}

/** Adds the advice to export a volume that cannot be attached. */
function exportInstead({ code, message, why, data }: ShoalError, args: string): ShoalError {
  const next = `export the volume instead: shoal export create ${args}`
  return new ShoalError(code, message, { why, data, next })
}

/** Adds the holders of `device` to a refused detach. */
async function rethrowWithHolders(thrown: unknown, device?: string | null): Promise<never> {
  if (!(thrown instanceof ShoalError) || thrown.code !== 'busy' || !device) throw thrown
  const holders = await findHolders(device)
  if (holders.length === 0) throw thrown
  const { code, message, next, data } = thrown
  const why = `it is held by ${holders.join(', ')}`
  throw new ShoalError(code, message, { why, next, data: { ...data, holders } })
}

/**
 * Returns whether an attachment belongs to a driver. Every driver makes its attachments transient,
 * or hides their contents from the host.
 */
function isForDriver({ boot, no_probe }: { boot?: unknown; no_probe?: unknown }): boolean {
  return Boolean(boot || no_probe)
}

function isDevice(served: ServedDevice): boolean {
  return served.kind !== 'export'
}

/**
 * Returns whether `served.path` may now refer to other data. The kernel reuses the number of a
 * fenced nbd device for the next one.
 */
export function hasLostPath(served: ServedDevice): boolean {
  return served.kind === 'nbd' && served.state === 'fenced'
}

/** Returns whether this is a fenced device whose name now belongs to a serving one. */
function isSuperseded(served: ServedDevice, all: readonly ServedDevice[]): boolean {
  const serves = all.some(one => one.volume === served.volume && one.state !== 'fenced')
  return served.state === 'fenced' && serves
}

/**
 * Returns whether a block device exists. nbd device nodes always exist, so for nbd this checks
 * whether the device is connected.
 */
async function deviceExists(path: string): Promise<boolean> {
  const { access } = await import('node:fs/promises')
  const nbd = /^\/dev\/(nbd\d+)$/.exec(path)?.[1]
  return access(nbd ? `/sys/block/${nbd}/backend` : path).then(
    () => true,
    () => false,
  )
}

/** Refuses to detach a volume that this peer only exports, and that thus has no device. */
function refuseExported(state: ClusterState, volume: VolumeRecord, peer: number): void {
  if (!state.exports.some(one => one.volume === volume.id && one.peer === peer)) return
  throw new ShoalError('conflict', `${volume.name} is exported, not attached`, {
    next: `shoal export delete ${volume.name}`,
  })
}

/**
 * Rethrows an error with a mark that tells `detach --if-exists` that there is no device, whichever
 * reason the error gives.
 */
function markAbsent(thrown: unknown): never {
  if (!(thrown instanceof ShoalError) || isOutage(thrown)) throw thrown
  const { code, message, why, next, data } = thrown
  throw new ShoalError(code, message, { why, next, data: { ...data, is_absent: true } })
}
