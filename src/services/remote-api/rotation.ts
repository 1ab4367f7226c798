// Implements `shoal cluster rotate-authority` (docs/internals/access.md).
// Each step is one command, so an interrupted step has happened completely or not at all. The data
// processes distribute the new key and delete the old one.

import type { Static } from 'typebox'
import { systemClock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command, Resealed } from '../../data/command.ts'
import { type ClusterState, type NextAuthorityRecord, peerName } from '../../data/state.ts'
import { authorityOf, canSwitchTo, votersWithout } from '../../state/authority.ts'
import { type AuthorityPaths, loadAuthoritySeed } from './authority-key.ts'
import { certificateTime, createCa, signEndpoints } from './issuance.ts'
import type { AuthoritySchema } from './schemas.ts'

/** The authority and its rotation. The lists have the names of peers. */
export type AuthorityView = Static<typeof AuthoritySchema>

/** Returns every credential of `state`, encrypted for the authority whose seed is `nextSeed`. */
export type Reseal = (state: ClusterState, nextSeed: Uint8Array) => Promise<Resealed[]>

/** How long a step waits for the keys to arrive, which takes about a second. */
const distributionMs = 15_000

/**
 * Replaces the cluster's authority, the key that signs its certificates and protects its stored
 * credentials. `begin` and `finish` must run on a voter.
 */
export class AuthorityRotation {
  readonly #cluster: ClusterPort
  readonly #paths: AuthorityPaths
  readonly #reseal: Reseal

  constructor(cluster: ClusterPort, paths: AuthorityPaths, reseal: Reseal) {
    this.#cluster = cluster
    this.#paths = paths
    this.#reseal = reseal
  }

  async show(): Promise<AuthorityView> {
    const state = await this.#cluster.state()
    const { rotated_ms, exposed_to, next } = authorityOf(state)
    return {
      key: state.authority_key,
      rotated_at: rotated_ms === null ? null : new Date(rotated_ms).toISOString(),
      exposed_to,
      rotation: next && {
        begun_at: new Date(next.begun_ms).toISOString(),
        missing_on: votersWithout(state, next).map(id => peerName(state, id)),
        can_finish: canSwitchTo(state, next),
      },
    }
  }

  /**
   * Announces a new authority, unless one is announced already, and waits until the running voters have
   * its key.
   */
  async begin(): Promise<AuthorityView> {
    const state = await this.#cluster.state()
    if (authorityOf(state).next === null) {
      const seed = systemRandom.hex(32)
      const ca = await createCa(state, Buffer.from(seed, 'hex'), ` ${systemRandom.hex(4)}`)
      await this.#cluster.data.request('cluster.announce_authority', { seed, ca })
      this.#cluster.invalidate()
    }
    await this.#cluster.until(distributionMs, async () => {
      return isDistributed(await this.#cluster.state()) || undefined
    })
    return this.show()
  }

  /**
   * Replaces the authority, and with it all certificates and encrypted credentials.
   * @throws ShoalError `conflict` without a rotation, or after a concurrent change; `unavailable` if
   *   this peer or half of the voters lack a key.
   */
  async finish(): Promise<AuthorityView> {
    await this.#cluster.change(state => this.#switchCommand(state)).catch(explainRejection)
    return this.show()
  }

  async #switchCommand(state: ClusterState): Promise<Command> {
    const next = requireNext(state)
    const seed = await loadAuthoritySeed(this.#paths, next.key)
    if (!seed || !canSwitchTo(state, next)) {
      const names = votersWithout(state, next).map(id => peerName(state, id))
      throw new ShoalError('unavailable', 'the key of the new authority is not distributed yet', {
        why: `this peer and a majority of the voters need it; it is missing on ${names.join(', ') || 'this peer'}`,
        next: 'start the voters and retry; if the key is lost: shoal cluster rotate-authority --cancel',
      })
    }
    const resealed = await this.#reseal(state, seed)
    const time = certificateTime(await this.#cluster.time(), systemClock.nowMs())
    const endpoints = await signEndpoints(state, { seed, ca: next.ca }, state.api_endpoints, time)
    return { type: 'switch_authority', key: next.key, resealed, endpoints }
  }

  /**
   * Cancels a rotation, and keeps the current authority.
   * @throws ShoalError `conflict` without a rotation.
   */
  async cancel(): Promise<AuthorityView> {
    await this.#cluster.change(state => ({
      type: 'withdraw_authority',
      key: requireNext(state).key,
    }))
    return this.show()
  }
}

/**
 * Returns whether all running voters have the key of the new authority. A voter that is down
 * receives the key when it returns.
 */
function isDistributed(state: ClusterState): boolean {
  const { next } = authorityOf(state)
  if (next === null) return true
  const isUp = (id: number) => state.peers.some(peer => peer.id === id && peer.state === 'in')
  return canSwitchTo(state, next) && !votersWithout(state, next).some(isUp)
}

function requireNext(state: ClusterState): NextAuthorityRecord {
  const { next, rotated_ms } = authorityOf(state)
  if (next) return next
  throw new ShoalError('conflict', 'no rotation of the authority is in progress', {
    why:
      rotated_ms === null
        ? 'the authority has never been rotated'
        : `the last one was finished at ${new Date(rotated_ms).toISOString()}`,
    next: 'to begin one: shoal cluster rotate-authority',
  })
}

function explainRejection(thrown: unknown): never {
  if (!(thrown instanceof ShoalError) || thrown.data?.code !== 'invalid') throw thrown
  throw new ShoalError('conflict', 'the rotation, the voters or a credential changed meanwhile', {
    next: 'repeat the command',
  })
}
