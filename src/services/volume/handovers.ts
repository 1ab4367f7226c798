// Ends the handovers that a platform has forgotten, and reports those that last long
// (docs/internals/drivers.md). Every peer runs `Handovers`, which owns their timers.

import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Finding } from '../../common/finding.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { type ClusterState, peerName, type VolumeRecord } from '../../data/state.ts'
import { volumeSubset } from '../../data/state-delta.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { fence } from './sharing.ts'

const volumesInHandover = volumeSubset(one => one.is_handing_over === true)

/**
 * The period in which the destination of a live migration checks whether it uses the volume, before
 * it gives it up. The source waits twice as long, so that both never leave.
 */
const periodMs = 10 * 60_000
/**
 * How long a handover may last before the status warns of it. The migration of a large and busy
 * machine can take this long.
 */
const warnAfterMs = 60 * 60_000
/**
 * The longest gap between two checks over which a volume counts as continuously unused. After a
 * longer one, a client may still be reconnecting.
 */
const gapMsMax = 60_000
const fenceTimeoutMs = 30_000

/** What this peer has seen of one handover. The times are monotonic. */
interface Watch {
  generation: number
  sinceMs: number
  /** The start of the current period, to which the flags refer. */
  periodStartMs: number
  hadClient: boolean
  wasOtherUp: boolean
}

/** Dependencies of `Handovers`. */
export interface HandoversInit {
  clock: Pick<Clock, 'monotonicMs'>
  selfId: () => number | null
  /** Ends this peer's attachment. @throws ShoalError `busy` if the volume is in use here. */
  release: (volume: VolumeRecord) => Promise<void>
}

/**
 * Watches the handovers, in which two peers attach a volume for a live migration, and ends those
 * that were forgotten.
 */
export class Handovers {
  readonly #cluster: ClusterPort
  readonly #init: HandoversInit
  #watches = new Map<number, Watch>()
  #checkedMs = Number.NEGATIVE_INFINITY

  constructor(cluster: ClusterPort, init: HandoversInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /** Takes a sample, and ends the handovers that are due. Call it every few seconds. */
  async check(): Promise<void> {
    const state = await this.#cluster.state()
    const volumes = state.volumes.filter(one => one.is_handing_over)
    const served = volumes.length > 0 ? await this.#cluster.data.request('device.list', {}) : []
    const self = this.#init.selfId()
    const nowMs = this.#init.clock.monotonicMs()
    const isUncertain = !state.reachable || nowMs - this.#checkedMs > gapMsMax
    this.#checkedMs = nowMs
    this.#watches = new Map(volumes.map(one => [one.id, this.#watchOf(one, nowMs)]))
    for (const volume of volumes) {
      const watch = this.#watches.get(volume.id)!
      const position = volume.attachments.findIndex(one => one.peer === self)
      if (position < 0) continue
      const otherId = volume.attachments[1 - position]?.peer
      const other = state.peers.find(one => one.id === otherId)
      if (isUncertain) Object.assign(watch, newPeriod(nowMs))
      watch.hadClient ||= served.some(one => one.volume_id === volume.id && one.clients > 0)
      watch.wasOtherUp ||= other?.state !== 'down' && other?.state !== 'out'
      // The older attachment is that of the source.
      if (nowMs - watch.periodStartMs < (position === 0 ? 2 * periodMs : periodMs)) continue
      const { hadClient, wasOtherUp } = watch
      Object.assign(watch, newPeriod(nowMs))
      if (!hadClient && (await this.#leave(volume)))
        await this.#record(volume, `${peerName(state, self)} did not use it`)
      else if (!wasOtherUp && other) await this.#fence(volume, other.name)
    }
  }

  /** Returns a warning for each handover that this peer has seen for an hour. */
  findings(state: ClusterState): Finding[] {
    const nowMs = this.#init.clock.monotonicMs()
    const isOld = (volume: VolumeRecord) =>
      nowMs - this.#watchOf(volume, nowMs).sinceMs >= warnAfterMs
    return volumesInHandover(state)
      .filter(isOld)
      .map(({ name, attachments }) => {
        const peers = attachments.map(one => peerName(state, one.peer)).join(' to ')
        return {
          health: 'warn',
          code: 'handover_stale',
          message: `the handover of ${name} from ${peers} has lasted for more than an hour, and both can write`,
          next:
            'unless its machine is still migrating, stop it on the wrong host, and run: ' +
            `shoal volume release ${name} --peer HOST`,
        }
      })
  }

  /**
   * Returns the observations of a volume's present handover. Each handover raises the volume's
   * generation, and starts them again.
   */
  #watchOf({ id, generation }: VolumeRecord, nowMs: number): Watch {
    const known = this.#watches.get(id)
    return known?.generation === generation
      ? known
      : { generation, sinceMs: nowMs, ...newPeriod(nowMs) }
  }

  /**
   * Releases a volume on this peer. Returns false if a process has the device open, which only the
   * attempt shows.
   */
  async #leave(volume: VolumeRecord): Promise<boolean> {
    try {
      await this.#init.release(volume)
      return true
    } catch (thrown) {
      if (thrown instanceof ShoalError && thrown.code === 'busy') return false
      throw thrown
    }
  }

  async #fence(volume: VolumeRecord, peer: string): Promise<void> {
    const check = (state: ClusterState) => {
      const now = volumeWithId(state, volume.id)
      if (now?.name === volume.name && now.is_handing_over && now.generation === volume.generation)
        return
      throw new ShoalError('conflict', 'the handover has ended', { data: { is_outdated: true } })
    }
    const request = { peer, if_attached: true, timeout_ms: fenceTimeoutMs }
    try {
      await this.#cluster.provided(check, () => fence(this.#cluster, volume.name, request))
    } catch (thrown) {
      if (thrown instanceof ShoalError && thrown.data?.is_outdated) return
      throw thrown
    }
    await this.#record(volume, `${peer} stayed down`)
  }

  async #record({ id, name }: VolumeRecord, why: string): Promise<void> {
    const event = { code: 'handover_expired', subject: `volume ${id}` }
    const message = `the handover of ${name} was ended, because ${why}`
    await this.#cluster.recordEvent({ severity: 'warn', message, ...event }).catch(thrown => {
      // A restricted client records no events.
      if (!(thrown instanceof ShoalError) || thrown.data?.fault !== 'restricted') throw thrown
    })
  }
}

function newPeriod(nowMs: number): Omit<Watch, 'generation' | 'sinceMs'> {
  return { periodStartMs: nowMs, hadClient: false, wasOtherUp: false }
}
