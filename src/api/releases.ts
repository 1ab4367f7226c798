// Implements `shoal volume release`, with which a platform ends a host's use of a volume whatever has
// become of that host. It also ends this peer's transient attachments after a boot. It belongs to the
// API because it combines several services, and may pass a request on to another peer.

import { json } from 'node:stream/consumers'
import { fromProblem, type Problem, ShoalError } from '../common/errors.ts'
import { isSnapshotName } from '../common/names.ts'
import { currentBoot } from '../common/os/boot.ts'
import type { Caller } from '../common/roles.ts'
import { noteChange } from '../data/change-watch.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { attachedOn, attachmentOn, type ClusterState, type VolumeRecord } from '../data/state.ts'
import { volumeNamed } from '../data/state-delta.ts'
import type { Forwarder } from '../services/remote-api/forwarder.ts'
import type { Exports } from '../services/volume/exports.ts'
import { fence } from '../services/volume/sharing.ts'
import { readerRelease, readersOf } from '../state/exports/readers.ts'
import { refuseSecondUser } from '../state/exports/workloads.ts'
import { findSnapshot, findVolume, volumeWithId } from '../state/lookups.ts'
import type { Devices } from '../ublk/devices.ts'
import { endpoint, fillPath } from './endpoints.ts'

/** How a peer's use of a volume ended. `absent` means that it had none. */
export type ReleaseOutcome = 'absent' | 'detached' | 'fenced'

/** Dependencies of `Releases`. */
export interface ReleasesInit {
  devices: Devices
  exports: Exports
  forwarder: Forwarder
  selfId: () => number | null
}

/** A peer that has not detached a volume by then counts as unreachable. */
const detachTimeoutMs = 30_000
/**
 * How long a forced release waits for the volume to be detached. It is shorter than for an ordinary
 * release, because the platform's own timeout is running.
 */
const forcedDetachTimeoutMs = 5_000
const fenceTimeoutMs = 30_000

/**
 * The service that takes a volume away from a peer, by detaching it there or by fencing that peer.
 */
export class Releases {
  readonly #cluster: ClusterPort
  readonly #init: ReleasesInit
  #bootCleanup: Promise<void> | undefined

  constructor(cluster: ClusterPort, init: ReleasesInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Ends the device and the exports that `peer`, by default this one, has of a volume or snapshot.
   * Afterwards, none of its writes can take effect. Idempotent.
   * @throws ShoalError `busy` if the peer is reachable and the volume is in use there, unless `force`
   *   is set; `timeout` if a fence has not taken effect yet.
   */
  async release(
    name: string,
    { peer: peerName, force }: { peer: string | null; force: boolean },
    caller: Caller,
    signal: AbortSignal,
  ): Promise<ReleaseOutcome> {
    const state = await this.#cluster.state()
    const self = this.#init.selfId()
    const peer = state.peers.find(one =>
      peerName === null ? one.id === self : one.name === peerName,
    )
    const volume = findRecord(state, name, peer?.id)
    if (!peer || !volume) return 'absent'
    const isAttached = attachmentOn(volume, peer.id) !== undefined
    const isFenced = volume.fenced.some(one => one.peer === peer.id)
    if (isAttached || isFenced) {
      try {
        if (peer.id === self) await this.#releaseHere(volume, false)
        else if (peer.state === 'down') throw new ShoalError('unavailable', `${peer.name} is down`)
        else await this.#forward(name, volume, peer.name, { caller, signal, force })
        if (isAttached) return 'detached'
      } catch (thrown) {
        const isUnreachable = peer.id !== self && isOutage(thrown)
        // A device that is already fenced cannot write, and stays until its users have gone.
        if (signal.aborted || (isAttached && !force && !isUnreachable)) throw thrown
      }
    }
    if (!isAttached && !volume.fencing.some(one => one.peer === peer.id)) return 'absent'
    if (volume.reader !== null) await this.#cluster.change(now => readerRelease(now, volume))
    else
      await fence(this.#cluster, name, {
        peer: peer.name,
        if_attached: true,
        timeout_ms: fenceTimeoutMs,
      })
    return 'fenced'
  }

  /** Ends this peer's attachment of a volume. @throws ShoalError `busy` if it is in use here. */
  releaseUnused(volume: VolumeRecord): Promise<void> {
    return this.#releaseHere(volume, false)
  }

  /**
   * Ends the transient attachments that this peer made before the host's last boot. It does so once
   * per process, and again after a failure.
   */
  endTransientAttachments(): Promise<void> {
    this.#bootCleanup ??= this.#endOfEarlierBoots().catch(thrown => {
      this.#bootCleanup = undefined
      throw thrown
    })
    return this.#bootCleanup
  }

  /**
   * Waits until a new attachment of `name` cannot inherit a transient one that is about to end.
   * @throws ShoalError `busy` if it would join the attachment of a service or a share.
   */
  async prepareAttach(name: string): Promise<void> {
    const state = await this.#cluster.state()
    const volume = volumeNamed(state, name)
    if (volume) refuseSecondUser(state, volume.id, this.#init.selfId())
    const named = [volume, ...state.readers.filter(one => one.name === name)]
    if (named.some(one => one && this.#isOutdated(one))) await this.endTransientAttachments()
  }

  #outdated(state: ClusterState): VolumeRecord[] {
    return attachedOn(state, this.#init.selfId()).filter(one => this.#isOutdated(one))
  }

  #isOutdated(volume: VolumeRecord): boolean {
    const boot = attachmentOn(volume, this.#init.selfId())?.boot
    return Boolean(boot) && boot !== currentBoot()
  }

  async #endOfEarlierBoots(): Promise<void> {
    await this.#cluster.catchUp()
    for (const volume of this.#outdated(await this.#cluster.state()))
      await this.#releaseHere(volume, true)
  }

  async #releaseHere(volume: VolumeRecord, force: boolean): Promise<void> {
    const { devices, exports, selfId } = this.#init
    const self = selfId()
    const own = attachmentOn(volume, self)
    if (volume.fenced.some(one => one.peer === self) || (own && own.via !== 'export'))
      await devices.detach(volume.name, force)
    for (const one of (await this.#cluster.state()).exports)
      if (one.volume === volume.id && one.peer === self) await exports.delete(one.id, force)
    // An export whose creation was interrupted leaves an attachment that serves nothing.
    if (!own) return
    const { peer, generation } = own
    const isLeft = (state: ClusterState) => {
      const now = volumeWithId(state, volume.id) ?? state.readers.find(one => one.id === volume.id)
      return now && attachmentOn(now, peer)?.generation === generation
    }
    const detach = { type: 'detach', volume: volume.id, peer, generation } as const
    if (isLeft(await this.#cluster.state()))
      await this.#cluster.change(state => (isLeft(state) ? detach : []))
  }

  async #forward(
    name: string,
    volume: VolumeRecord,
    peer: string,
    { caller, signal, force }: { caller: Caller; signal: AbortSignal; force: boolean },
  ): Promise<void> {
    const { method, path } = endpoint('volume.release')
    const ifId = volume.reader === null ? volume.id : volume.parent?.snapshot
    const timeout = AbortSignal.timeout(force ? forcedDetachTimeoutMs : detachTimeoutMs)
    const response = await this.#init.forwarder.send(peer, {
      method,
      url: fillPath(path, { params: { name }, ifId }),
      body: JSON.stringify({ peer, force: false }),
      caller,
      signal: AbortSignal.any([signal, timeout]),
    })
    const reply = await json(response!)
    if (response!.statusCode !== 200) throw fromProblem(reply as Problem)
    // No transaction of this request shows what the other peer has done.
    if ((reply as { outcome: ReleaseOutcome }).outcome !== 'absent') noteChange()
    await this.#cluster.catchUp()
  }
}

/** Returns the volume, or the reader through which `peer` has attached the snapshot. */
function findRecord(state: ClusterState, name: string, peer?: number): VolumeRecord | undefined {
  if (!isSnapshotName(name)) return findVolume(state, name)
  return readersOf(state, findSnapshot(state, name).snapshot).find(one => one.reader === peer)
}

function isOutage(thrown: unknown): boolean {
  return thrown instanceof ShoalError && ['unavailable', 'timeout'].includes(thrown.code)
}
