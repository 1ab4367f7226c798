// Lets one run of `shoal apply` at a time change the cluster (docs/internals/commands.md). The lock is a
// lease in a document, so it ends soon after its client has died.
import type { Caller } from '../../common/roles.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { Collection } from '../../data/documents.ts'

const leaseMs = 30_000

interface Lease {
  /** The random name of the run of `shoal apply` that holds the lock. */
  run: string
  /** The token or the local user that has started that run. */
  holder: string
  /** When the lease ends, in ms of cluster time. */
  expires_ms: number
}

/**
 * The locks of `shoal apply`. Each project has its own, so that a tenant cannot block the runs of
 * others.
 */
const leases = new Collection<Lease>('apply-lock')

function keyOf({ prefix }: Caller): string {
  return prefix === null ? 'cluster' : `prefix ${prefix}`
}

/** The lock that makes concurrent runs of `shoal apply` take turns. */
export class ApplyLock {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Takes or renews the lock for `run`. Returns null if that has the lock, and otherwise the holder. */
  async take(
    caller: Caller,
    { run, renews }: { run: string; renews: boolean },
  ): Promise<string | null> {
    const nowMs = await this.#cluster.nowMs()
    const own = { run, holder: caller.user ?? `token ${caller.token}`, expires_ms: nowMs + leaseMs }
    // A lease that ends too late was taken before the time was set back.
    const isValid = (one: Lease) => nowMs < one.expires_ms && one.expires_ms <= nowMs + 2 * leaseMs
    return this.#cluster.change(state => {
      const old = leases.get(state, keyOf(caller))
      // Another run may have come and gone, so a run that has lost the lock does not get it again.
      const isFree = !renews && !(old && isValid(old))
      const holder = old?.run === run || isFree ? null : (old?.holder ?? 'another run')
      return {
        writes: holder === null ? leases.write(state, keyOf(caller), own) : [],
        reply: () => holder,
      }
    })
  }

  /** Releases the lock if `run` has it. */
  async release(caller: Caller, run: string): Promise<void> {
    await this.#cluster.change(
      leases.edit(keyOf(caller), old => (old?.run === run ? undefined : old)),
    )
  }
}
