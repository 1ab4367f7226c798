// Freezes the file systems on volumes while their snapshots are taken, be they mounted on this peer or inside
// one of its virtual machines (docs/internals/backups.md). It also thaws those that a freeze has left behind.
import { ShoalError } from '../../../common/errors.ts'
import type { Loops } from '../../../common/loop.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, peerName, type VolumeRecord } from '../../../data/state.ts'
import { freezes, thawerOf } from '../../../state/documents/freezes.ts'
import { isRestricted } from '../../../state/grants.ts'
import { volumeWithId } from '../../../state/lookups.ts'

/** The time between two searches for freezes that were left behind. */
const checkMs = 5_000
/** How long a freeze waits for the thaw that follows a failed one. */
const thawMs = 5_000
/** How long the leader leaves the record of a freeze to a restricted client, which cannot delete it. */
const clientThawMs = 30_000

/** What `Freezer` needs to know of a virtual machine. */
export interface GuestProcess {
  pid: number
  /** The paths of the devices that it has open. */
  devices: string[]
}

/**
 * The functions through which `Freezer` finds and freezes the file systems and guests on this
 * machine.
 */
export interface FreezerInit<Guest> {
  /** Returns the ID of the local peer, or null while it belongs to no cluster. */
  selfId: () => number | null
  findGuests: () => Promise<Guest[]>
  /** Freezes guests while some work runs. `onGuard` gets a promise of whether each ends up thawed. */
  whileGuestsFrozen: <T>(
    guests: Guest[],
    signal: AbortSignal,
    work: () => Promise<T>,
    limitMs: undefined,
    onGuard: (isThawed: Promise<boolean>) => void,
  ) => Promise<T>
  /** Freezes the file systems on the block devices at the given paths while some work runs. */
  whileFrozen: <T>(devices: string[], signal: AbortSignal, work: () => Promise<T>) => Promise<T>
  /** Returns false if the guest's process has ended before the thaw. */
  thawGuest: (guest: Guest) => Promise<boolean>
  thawDevice: (device: string) => Promise<void>
}

/** The local users of one volume. It has a device only if no guest uses it. */
interface Users<Guest> {
  guests: Guest[]
  device: string | null
}

/**
 * Freezes file systems and guests for snapshots, one request after the other, because a file system
 * cannot be frozen twice.
 */
export class Freezer<Guest extends GuestProcess = GuestProcess> {
  readonly #cluster: ClusterPort
  readonly #init: FreezerInit<Guest>
  /** The end of the last freeze that was requested, by the ID of a process or the path of a device. */
  readonly #queues = new Map<number | string, Promise<unknown>>()
  /** The IDs of the volumes that this process is freezing or thawing. */
  readonly #busy = new Set<number>()
  /** On the leader, the cluster time since which each freeze has been a restricted client's to thaw. */
  #leftToClientsMs = new Map<string, number>()
  /** On a restricted client, the start of the last freeze that it has thawed, by the ID of the volume. */
  readonly #thawedMs = new Map<number, number>()
  #search: Promise<Guest[]> | undefined

  constructor(cluster: ClusterPort, init: FreezerInit<Guest>) {
    this.#cluster = cluster
    this.#init = init
  }

  /** Returns the ID of the process of the local guest that uses each volume, by the ID of the volume. */
  async guestsOf(volumes: readonly VolumeRecord[]): Promise<Map<number, number>> {
    const users = await this.#usersOf(volumes)
    return new Map(
      users.flatMap(({ guests: [guest] }, at) => (guest ? [[volumes[at]!.id, guest.pid]] : [])),
    )
  }

  /** Returns whether a local guest uses one of `volumes` and also one of `others`. */
  async haveCommonGuest(
    volumes: readonly VolumeRecord[],
    others: readonly VolumeRecord[],
  ): Promise<boolean> {
    const users = (await this.#usersOf([...volumes, ...others])).map(one => one.guests)
    const guests = new Set(users.slice(0, volumes.length).flat())
    return users.slice(volumes.length).some(list => list.some(guest => guests.has(guest)))
  }

  /**
   * Runs `work` while the file systems on the volumes are frozen. A detached volume has nothing to freeze.
   * @throws ShoalError `conflict` or `io` if one cannot be frozen from this peer, in which case `work` has
   *   not run; `timeout` or `io` if one may have been thawed before `work` had finished.
   */
  async run<T>(
    state: ClusterState,
    volumes: readonly VolumeRecord[],
    signal: AbortSignal,
    work: () => Promise<T>,
  ): Promise<T> {
    const self = this.#init.selfId()
    const attached = volumes.filter(one => one.attachments.length > 0)
    const users = await this.#usersOf(attached)
    for (const [at, volume] of attached.entries()) {
      const isLocal = volume.attachments.every(one => one.peer === self)
      const { guests, device } = users[at]!
      if (!isLocal || (guests.length === 0 && device === null))
        throw cannotFreeze(state, volume, attached, self)
    }
    const guests = [...new Set(users.flatMap(one => one.guests))]
    const devices = users.flatMap(one => one.device ?? [])
    // The guests come first, because they may keep images on a file system of this peer.
    const inner = () => this.#init.whileFrozen(devices, signal, work)
    return this.#inTurn([...guests.map(one => one.pid), ...devices], () =>
      this.#recorded(attached, onGuard =>
        this.#init.whileGuestsFrozen(guests, signal, inner, undefined, onGuard),
      ),
    )
  }

  /** Runs a freeze, and keeps its record in the cluster state until the thaw is certain. */
  async #recorded<T>(
    volumes: readonly VolumeRecord[],
    freeze: (onGuard: (isThawed: Promise<boolean>) => void) => Promise<T>,
  ): Promise<T> {
    const ids = volumes.map(one => one.id)
    await this.#awaitThaw(volumes)
    for (const id of ids) this.#busy.add(id)
    const thaws: Promise<boolean>[] = []
    try {
      const record = { peer: this.#init.selfId()!, since_ms: await this.#cluster.nowMs() }
      await this.#cluster.change(state => ids.map(id => freezes.write(state, `${id}`, record, id)))
      const result = await freeze(isThawed => thaws.push(isThawed))
      await this.#end(ids, [])
      return result
    } catch (thrown) {
      const mayBeFrozen = thrown instanceof ShoalError && thrown.data?.may_be_frozen === true
      void this.#end(ids, [...thaws, Promise.resolve(!mayBeFrozen)])
      throw thrown
    }
  }

  /** A thaw that is still being tried would end the next freeze early. */
  async #awaitThaw(volumes: readonly VolumeRecord[]): Promise<void> {
    let frozen: VolumeRecord | undefined
    await this.#cluster.until(thawMs, async () => {
      const state = await this.#cluster.state()
      frozen = volumes.find(({ id }) => this.#busy.has(id) || freezes.get(state, `${id}`))
      return frozen ? undefined : true
    })
    if (!frozen) return
    throw new ShoalError('conflict', `cannot freeze ${frozen.name}`, {
      why: 'the thaw after an earlier snapshot is not confirmed yet',
      next: 'check that the QEMU guest agent runs in its guest, or omit --freeze',
    })
  }

  /** Deletes the records if all `thaws` succeed. Otherwise, or if that fails, `thawLeftovers` follows. */
  async #end(ids: readonly number[], thaws: readonly Promise<boolean>[]): Promise<void> {
    if ((await Promise.all(thaws)).every(Boolean))
      await this.#cluster
        .change(state => ids.map(id => freezes.write(state, `${id}`, undefined)))
        .catch(() => undefined)
    for (const id of ids) this.#busy.delete(id)
  }

  /** Starts the loop that calls `thawLeftovers`. */
  start(loops: Loops): void {
    loops.poll(this.#cluster, {
      task: 'thaw what a snapshot has left frozen',
      on: 'member',
      everyMs: checkMs,
      pass: state => this.thawLeftovers(state),
    })
  }

  /** Begins to thaw the volumes whose freeze has lost its process, or whose guest has migrated here. */
  async thawLeftovers(state: ClusterState): Promise<void> {
    const self = this.#init.selfId()
    if (self === null) return
    if (state.leader === self) await this.#endThoseOfClients(state)
    const volumes = [...freezes.all(state)].flatMap(([id, freeze]) => {
      const volume = volumeWithId(state, Number(id))
      if (!volume || thawerOf(state, volume, freeze) !== self) return []
      const isHandled =
        this.#busy.has(volume.id) || this.#thawedMs.get(volume.id) === freeze.since_ms
      return isHandled ? [] : [volume]
    })
    for (const { id } of volumes) this.#busy.add(id)
    const users = await this.#usersOf(volumes).catch(thrown => {
      for (const { id } of volumes) this.#busy.delete(id)
      throw thrown
    })
    for (const [at, { guests, device }] of users.entries()) {
      const thaws = guests.map(guest => this.#init.thawGuest(guest))
      if (device !== null) thaws.push(this.#init.thawDevice(device).then(() => true))
      const { id } = volumes[at]!
      if (isRestricted(state, self!)) {
        // The record stays for a while, and a second thaw could end the freeze of another program.
        this.#thawedMs.set(id, freezes.get(state, `${id}`)!.since_ms)
        this.#busy.delete(id)
      } else {
        void this.#end([id], thaws)
      }
    }
  }

  /** Deletes the records of the freezes that a restricted client has had the time to see. */
  async #endThoseOfClients(state: ClusterState): Promise<void> {
    const left = [...freezes.all(state)].flatMap(([id, freeze]) => {
      const volume = volumeWithId(state, Number(id))
      const thawer = volume && thawerOf(state, volume, freeze)
      return thawer && isRestricted(state, thawer) ? [id] : []
    })
    const nowMs = left.length > 0 ? await this.#cluster.nowMs() : 0
    this.#leftToClientsMs = new Map(left.map(id => [id, this.#leftToClientsMs.get(id) ?? nowMs]))
    const seen = left.filter(id => nowMs - this.#leftToClientsMs.get(id)! >= clientThawMs)
    if (seen.length > 0) await this.#end(seen.map(Number), [])
  }

  async #usersOf(volumes: readonly VolumeRecord[]): Promise<Users<Guest>[]> {
    if (volumes.length === 0) return []
    // The snapshots that are due together share one search of all processes.
    this.#search ??= this.#init.findGuests().finally(() => {
      this.#search = undefined
    })
    const [all, served, clients] = await Promise.all([
      this.#search,
      this.#cluster.data.request('device.list', {}),
      this.#cluster.data.request('client.list', {}),
    ])
    return volumes.map(({ id, attachments }) => {
      const own = served.find(one => one.volume_id === id && one.state !== 'fenced')
      const device = (attachments[0]?.via !== 'export' && own?.path) || null
      const pids = clients.filter(one => one.volume_id === id && !one.is_fenced).map(one => one.pid)
      const guests = all.filter(
        one => pids.includes(one.pid) || (device !== null && one.devices.includes(device)),
      )
      return { guests, device: guests.length > 0 ? null : device }
    })
  }

  /** Runs `work` after the earlier calls that share a key with it. */
  #inTurn<T>(keys: (number | string)[], work: () => Promise<T>): Promise<T> {
    const result = Promise.all(keys.map(key => this.#queues.get(key))).then(work)
    const ended = Promise.allSettled([result]).then(() => {
      for (const key of keys) if (this.#queues.get(key) === ended) this.#queues.delete(key)
    })
    for (const key of keys) this.#queues.set(key, ended)
    return result
  }
}

function cannotFreeze(
  state: ClusterState,
  { name, attachments: [attachment] }: VolumeRecord,
  group: readonly VolumeRecord[],
  self: number | null,
): ShoalError {
  const holder = peerName(state, attachment!.peer)
  const refusal = (why: string, next: string) =>
    new ShoalError('conflict', `cannot freeze ${name}`, { why, next, data: { holder } })
  if (attachment!.via === 'export' && attachment!.peer === self) {
    return refusal(
      `it is exported on ${holder}, and its client is no QEMU machine on that peer`,
      'freeze the file system in the client, and omit --freeze',
    )
  }
  if (group.some(one => one.attachments.some(other => other.peer !== attachment!.peer))) {
    return refusal(
      'the volumes are attached on several peers, and only those of one peer can be frozen together',
      'omit --freeze: the snapshots are still of one instant, as after a power failure',
    )
  }
  if (attachment!.peer === self) return refusal('its device is not ready', 'shoal device list')
  return refusal(`it is attached on ${holder}`, `run the command there, or add --peer ${holder}`)
}
