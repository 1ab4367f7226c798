// Reports unhealthy volumes as events of their claims, and as a metric. The volume conditions of CSI would
// need a feature gate and another sidecar. It remembers the unhealthy claims, to report their recovery.
import type { Reply } from '../../../api/contract.ts'
import { toShoalError } from '../../../common/errors.ts'
import { gauge, type Sample } from '../../../common/text/prometheus.ts'
import type { WatchContext } from './context.ts'
import type { Notice } from './events.ts'
import { type Claim, claimsOf } from './objects.ts'

type State = Reply<'volume.show'>['state']

/**
 * Reports the health of Shoal volumes to Kubernetes, as events of their persistent volume claims.
 */
export class ClaimHealth {
  readonly #context: WatchContext
  readonly #driverName: string
  /** The reason of each unhealthy claim, by the claim's UID. */
  #unhealthy = new Map<string, string>()
  #hasListFailed = false

  constructor(context: WatchContext, driverName: string) {
    this.#context = context
    this.#driverName = driverName
  }

  /** Checks all claims once. */
  async pass(): Promise<void> {
    const { kubernetes, events, loops } = this.#context
    // The claims are read first, so that a new volume does not appear to be missing.
    const claims = claimsOf(await kubernetes.list('/api/v1/persistentvolumes'), this.#driverName)
    const noticeOf = await this.#readHealth()
    const unhealthy = new Map<string, string>()
    for (const claim of claims) {
      const { uid, namespace = '' } = claim.id
      const notice = noticeOf(claim)
      if (notice.type === 'Warning') unhealthy.set(uid, notice.reason)
      else if (!this.#unhealthy.has(uid)) continue
      // A namespace that is being deleted refuses events.
      await loops.attempt(`record an event in ${namespace}`, () =>
        events.record('PersistentVolumeClaim', claim.id, notice),
      )
    }
    this.#unhealthy = unhealthy
  }

  /** Returns the metrics. Any pod can read them, so they name no claim and no namespace. */
  metrics(): string[] {
    const byReason = Map.groupBy(this.#unhealthy.values(), reason => reason)
    const counts = [...byReason].map(([reason, all]): Sample => [{ reason }, all.length])
    return gauge('shoal_csi_claim_unhealthy', 'Claims whose volume is unhealthy.', counts)
  }

  /**
   * Returns a function that describes the health of a claim. If the volumes cannot be listed, only
   * the second failure in a row is reported, because that gives every claim an event.
   */
  async #readHealth(): Promise<(claim: Claim) => Notice> {
    try {
      const query = { active: true, usage: false, current: true }
      const volumes = await this.#context.api.call('volume.list', { query })
      const states = new Map(volumes.map(one => [one.name, one.state]))
      this.#hasListFailed = false
      return ({ volume }) => describe(volume, states.get(volume))
    } catch (thrown) {
      const cause = `cannot be checked (${toShoalError(thrown).code})`
      if (this.#hasListFailed) return ({ volume }) => warning('VolumeUnknown', volume, cause)
      this.#hasListFailed = true
      throw thrown
    }
  }
}

function describe(volume: string, state: State | undefined): Notice {
  switch (state) {
    case undefined:
      return warning('VolumeMissing', volume, 'was deleted or renamed', 'shoal history')
    case 'degraded':
      return warning('VolumeDegraded', volume, 'works, but with less redundancy')
    case 'blocked':
    case 'empty':
      return warning('VolumeBlocked', volume, 'cannot serve I/O')
    default:
      return { type: 'Normal', reason: 'VolumeHealthy', message: `${volume} is healthy again` }
  }
}

function warning(reason: string, volume: string, fault: string, next = 'shoal status'): Notice {
  return { type: 'Warning', reason, message: `${volume} ${fault}; next: ${next}` }
}
