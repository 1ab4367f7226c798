// Applies the quota of a mirror token to the space that its secondaries use, recovery points included.
// The state machine knows only the sizes of the volumes, so the receiver measures the rest before and
// during each transfer. The quota can be exceeded by what arrives until the next measurement.
import { ShoalError } from '../../../common/errors.ts'
import { whileTicking } from '../../../common/ticking.ts'
import { formatSize } from '../../../common/units.ts'
import { type ClusterState, isActive, type MirrorRecord } from '../../../data/state.ts'
import { volumeById } from '../../../state/sites.ts'
import { measureVolumes } from '../../volume/usage.ts'
import type { SiteContext } from '../jobs/job.ts'
import { findByKey } from './points.ts'

/**
 * How long all mirrors of a prefix share one measurement of their space, which has to query each
 * volume.
 */
const measurementMs = 10_000
/** The time between two checks of a running transfer. */
const checkMs = 2_000

/**
 * Enforces the quota of mirror tokens on the received recovery points. It keeps the latest
 * measurement of each prefix.
 */
export class PointQuota {
  readonly #context: SiteContext
  readonly #measured = new Map<string, { atMs: number; bytes: Promise<number> }>()

  constructor(context: SiteContext) {
    this.#context = context
  }

  /**
   * Checks that a mirror may receive another recovery point.
   * @throws ShoalError `no_space` if a valid mirror token covers `mirror`, and its quota is used up.
   */
  async check(state: ClusterState, mirror: MirrorRecord): Promise<void> {
    const nowMs = await this.#context.cluster.nowMs()
    const names = mirror.volumes.map(id => volumeById(state, id).name)
    for (const { name, role, scope, expires_ms } of state.api_tokens) {
      if (role !== 'mirror' || expires_ms <= nowMs || !scope || scope.quota_bytes === null) continue
      if (!names.some(one => one.startsWith(scope.prefix))) continue
      const used = await this.#usedBytes(state, scope.prefix)
      if (used <= scope.quota_bytes) continue
      throw new ShoalError('no_space', `the quota of token ${name} is used up`, {
        why: `the volumes named ${scope.prefix}* and their recovery points use ${formatSize(used)} of ${formatSize(scope.quota_bytes)}`,
        next: `at cluster ${state.name}, delete old points with shoal snapshot delete, or replace the token with a larger one`,
      })
    }
  }

  /**
   * Runs a transfer of the mirror with this key, and aborts `stop` once its quota is used up.
   * @throws ShoalError `no_space` in that case; otherwise what `work` throws.
   */
  async during(key: string, stop: AbortController, work: () => Promise<void>): Promise<void> {
    let refusal: ShoalError | undefined
    const check = async () => {
      const state = await this.#context.cluster.state()
      await this.check(state, findByKey(state, key)).catch(thrown => {
        if (!(thrown instanceof ShoalError && thrown.code === 'no_space')) throw thrown
        refusal = thrown
        stop.abort(thrown)
      })
    }
    await whileTicking(checkMs, check, work).catch(thrown => {
      throw refusal ?? thrown
    })
  }

  /**
   * Returns the space that the volumes with this prefix use. One that cannot be measured counts as
   * empty, so that a degraded cluster still receives.
   */
  #usedBytes(state: ClusterState, prefix: string): Promise<number> {
    const { cluster, clock } = this.#context
    const atMs = clock.monotonicMs()
    const last = this.#measured.get(prefix)
    if (last && atMs - last.atMs < measurementMs) return last.bytes
    const volumes = state.volumes.filter(one => isActive(one) && one.name.startsWith(prefix))
    const bytes = measureVolumes(cluster, clock, state, volumes).then(found =>
      [...found.values()].reduce((sum, one) => sum + one.bytes, 0),
    )
    this.#measured.set(prefix, { atMs, bytes })
    return bytes
  }
}
