// Applies a request once, however often a client sends it with the same `Idempotency-Key`. The first commit of
// the request records the key in the cluster state. Replies can hold secrets, so only the memory of the
// peer that has made one keeps it.

import { createHash } from 'node:crypto'
import { ShoalError } from '../common/errors.ts'
import { systemRandom } from '../common/random.ts'
import type { Caller } from '../common/roles.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { Collection } from '../data/documents.ts'
import type { ClusterState } from '../data/state.ts'

const keyLengthMax = 255
const repliesMax = 1_024
const keysPerDocumentMax = 32

/**
 * The latest requests with a key, each as `DIGEST RUN`. They are spread over 256 documents by their first
 * byte, so that simultaneous requests seldom conflict.
 */
const appliedRequests = new Collection<string[]>('applied-requests')

type Port = Pick<ClusterPort, 'change' | 'provided' | 'state' | 'tryCatchUp'>

/** What identifies a request. A key that is used again for another request has no effect. */
export interface KeyedRequest {
  key: string
  caller: Caller
  content: unknown
  /** See `Route.createsInDataProcess`. */
  createsInDataProcess: boolean
}

/** Owns the replies to this peer's latest requests with a key. */
export class RepeatedRequests {
  readonly #cluster: Port
  readonly #replies = new Map<string, Promise<unknown>>()

  constructor(cluster: Port) {
    this.#cluster = cluster
  }

  /**
   * Runs a request, or returns the reply of its first run.
   * @throws ShoalError `conflict` with `data.is_repeated` if that has changed the cluster, and this peer
   *   lacks its reply; `bad_request` for a key that is too long.
   */
  once(request: KeyedRequest, run: () => Promise<unknown>): Promise<unknown> {
    const { key, caller, content } = request
    if (key.length > keyLengthMax)
      throw new ShoalError(
        'bad_request',
        `an Idempotency-Key has at most ${keyLengthMax} characters`,
      )
    const identity = JSON.stringify([key, caller.tokenHash, content])
    const digest = createHash('sha256').update(identity).digest('hex').slice(0, 32)
    const known = this.#replies.get(digest)
    if (known) return known
    const reply = this.#runUnlessApplied(digest, run, request.createsInDataProcess)
    this.#replies.set(digest, reply)
    if (this.#replies.size > repliesMax) this.#replies.delete(this.#replies.keys().next().value!)
    reply.catch(() => this.#replies.delete(digest))
    return reply
  }

  async #runUnlessApplied(
    digest: string,
    run: () => Promise<unknown>,
    isRecordedAhead: boolean,
  ): Promise<unknown> {
    const cluster = this.#cluster
    const own = `${digest} ${systemRandom.hex(4)}`
    const check = (state: ClusterState) => refuseApplied(state, digest, own)
    const writes = appliedRequests.edit(digest.slice(0, 2), (old = []) =>
      old.includes(own) ? old : [...old, own].slice(-keysPerDocumentMax),
    )
    const recordAndRun = async (): Promise<unknown> => {
      await cluster.change(state => {
        check(state)
        return writes(state)
      })
      return run().catch(async thrown => {
        const withdraw = (old: string[] = []): string[] => old.filter(one => one !== own)
        await cluster.change(appliedRequests.edit(digest.slice(0, 2), withdraw)).catch(() => null)
        throw thrown
      })
    }
    if (isRecordedAhead) return recordAndRun()
    const reply = await cluster.provided(check, run, { writes }).catch(async thrown => {
      // A simultaneous run may have caused this error, for example by taking the name.
      await cluster.tryCatchUp()
      check(await cluster.state())
      throw thrown
    })
    // The data process commits some changes itself, such as an export.
    if (!appliedRequests.get(await cluster.state(), digest.slice(0, 2))?.includes(own))
      await cluster.change(writes)
    return reply
  }
}

/** Refuses a request that another run than `own` has applied. */
function refuseApplied(state: ClusterState, digest: string, own: string): void {
  const runs = appliedRequests.get(state, digest.slice(0, 2)) ?? []
  if (!runs.some(one => one.startsWith(digest) && one !== own)) return
  throw new ShoalError('conflict', 'this request has changed the cluster already', {
    why: 'it was sent before with the same Idempotency-Key, and was not applied again',
    next: 'read the object to see the result, or send the request with a new key',
    data: { is_repeated: true },
  })
}
