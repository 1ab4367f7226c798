// Keeps a recovery from giving up the data on the disks of a running peer. The cluster records the return
// of a peer or a disk late, on a busy machine by minutes, so a recorded absence is no evidence of a loss.
// Nor is a replica outdated just because it waits to be verified.
// `Volumes` calls this before it plans or executes a recovery.
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { absentDisks, isOutOfService, type Observations } from '../../data/presence.ts'
import { type ClusterState, type DiskRecord, peerName, policyById } from '../../data/state.ts'
import { livenessOf } from '../cluster/liveness.ts'
import { diskFacts, isOffline, unverifiedReplicaOf } from './recovery.ts'

/**
 * How long a peer is watched before it counts as absent. That covers the first probes of a data process that
 * has just started, as after a cluster recovery, and the last answer of a peer that has just stopped.
 */
const settleMs = 5_000

/** The cluster state, and the observations with which a recovery may be planned. */
interface Evidence {
  state: ClusterState
  seen: Observations
}

/** Asks the peers of absent disks whether they run. */
export class AbsenceCheck {
  readonly #cluster: ClusterPort
  readonly #observe: () => Promise<Observations>

  constructor(cluster: ClusterPort, observe: () => Promise<Observations>) {
    this.#cluster = cluster
    this.#observe = observe
  }

  /**
   * Returns the evidence for a recovery of the policies that `policiesOf` names, once none of their offline
   * PGs has a member that only seems to be absent.
   * @param isRestored Whether the operator has declared that the unverified replicas may be old images.
   * @throws ShoalError `busy` if such a member remains; `refused` if a PG only waits for its replica to be
   *   verified, unless `isRestored` is set.
   */
  async confirm(
    policiesOf: (state: ClusterState) => readonly number[],
    isRestored: boolean,
  ): Promise<Evidence> {
    const cluster = this.#cluster
    let last!: Evidence & { returning?: DiskRecord | undefined }
    await cluster.until(settleMs, async () => {
      const [state, seen] = await Promise.all([cluster.state(), this.#observe()])
      const doubtful = missedDisks(state, seen, policiesOf(state)).filter(disk =>
        mayReturn(state, seen, disk),
      )
      last = { state, seen }
      if (doubtful.length === 0) return true
      // Another peer may reach one that this peer cannot.
      const paths = await cluster.data.request('net.paths', { elsewhere: true })
      const self = seen.self ?? null
      const { isRunning } = livenessOf(state, { self, paths, presenceOf: () => 'down' })
      last.returning = doubtful.find(disk => isRunning(disk.peer))
      return undefined
    })
    if (last.returning) throw returningError(last.state, last.returning)
    if (!isRestored) refuseUnverified(last, policiesOf(last.state))
    return last
  }
}

/** Refuses to treat replicas as outdated with which `shoal cluster vouch` would continue without a loss. */
function refuseUnverified({ state, seen }: Evidence, policies: readonly number[]): void {
  const facts = diskFacts(state, absentDisks(state, seen), seen)
  const pgs = policies.flatMap(id => policyById(state, id).pgs)
  const waiting = new Set(pgs.map(pg => unverifiedReplicaOf(pg, facts)))
  const disks = state.disks.filter(disk => waiting.has(disk.id))
  if (disks.length === 0) return
  const peers = [...new Set(disks.map(disk => peerName(state, disk.peer)))].join(' and ')
  throw new ShoalError('refused', `the replicas on ${peers} are not known to be outdated`, {
    why: 'they only wait to be confirmed after a restart, and a recovery would discard the absent ones',
    next:
      `on ${peers}, unless restored from a snapshot: shoal cluster vouch; ` +
      'after a restore, bring the other disks back, or repeat this command with --restored',
  })
}

/** Returns the absent disks that are members of an offline PG of these policies. */
function missedDisks(
  state: ClusterState,
  seen: Observations,
  policies: readonly number[],
): DiskRecord[] {
  const absent = absentDisks(state, seen)
  const facts = diskFacts(state, absent, seen)
  const offline = policies
    .map(id => policyById(state, id))
    .flatMap(policy => policy.pgs.filter(pg => isOffline(pg, policy, facts)))
  const members = new Set(offline.flatMap(pg => [...pg.members, ...pg.in_sync]))
  return state.disks.filter(disk => absent.has(disk.id) && members.has(disk.id))
}

/** Returns whether a running peer has yet to report that it cannot use the disk. */
function mayReturn(state: ClusterState, seen: Observations, disk: DiskRecord): boolean {
  const store = seen.storeState(disk.id)
  // Without a leader a store fails to open, so the report of a peer that is not back yet says nothing.
  if (state.peers.some(peer => peer.id === disk.peer && peer.state === 'down')) return true
  // The report of a peer that is in service omits only the disks that it does not have.
  return store !== undefined && !isOutOfService(store)
}

function returningError(state: ClusterState, disk: DiskRecord): ShoalError {
  const peer = peerName(state, disk.peer)
  return new ShoalError('busy', `disk ${disk.id} is not lost: its peer ${peer} is running`, {
    why: 'the disk is not back in service yet, and a recovery would discard its data',
    next: `wait for it, or see what keeps it out: shoal status; to give it up anyway, stop Shoal on ${peer} first`,
  })
}
