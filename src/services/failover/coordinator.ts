// Runs `planFailover` on the leader, and proposes its commands. A lease ends without any event, so
// this polls the sessions for as long as the cluster has a floating service.
import type { Clock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { PeerSession } from '../../data/protocol.ts'
import { SessionFilter } from '../../data/sessions.ts'
import { allServices, type Service } from '../../state/exports/services.ts'
import { isApplied } from './changes.ts'
import { confirmStep, planFailover } from './plan.ts'

/**
 * How long a peer must be without a session before that counts. Every peer briefly has none after
 * an election.
 */
const lapseMsMin = 1_000

/** Dependencies of `Coordinator`. */
export interface CoordinatorInit {
  cluster: ClusterPort
  clock: Clock
  log: Log
  /** The result of `holdTimeMs`. */
  holdMs: number
  /** Whether gossip reports that the control process of a peer does not respond. */
  isSilent: (peer: number) => boolean
}

/**
 * Assigns services to peers, on the leader. It tracks since when sessions have lapsed, and how long
 * assignments have lasted.
 */
export class Coordinator {
  readonly #init: CoordinatorInit
  readonly #sessionFilter = new SessionFilter()
  #lapsedSinceMs = new Map<number, number>()
  #assignedMs = new Map<string, number>()

  constructor(init: CoordinatorInit) {
    this.#init = init
  }

  /**
   * Runs one pass, and returns whether passes are needed without a change of the cluster state.
   * @throws ShoalError if the data process is down, or a command is rejected or cannot be committed.
   */
  async pass(): Promise<boolean> {
    const { cluster, clock, log, holdMs, isSilent } = this.#init
    const state = await cluster.state()
    const services = allServices(state)
    if (!state.is_leader || services.length === 0) {
      this.#lapsedSinceMs.clear()
      this.#assignedMs.clear()
      return services.length > 0
    }
    const askedMs = clock.monotonicMs()
    const status = await cluster.data.request('status.get', {})
    const sessions = this.#sessionFilter.apply(status.sessions ?? [], askedMs, clock.monotonicMs())
    const steps = planFailover({
      state,
      nowMs: await cluster.nowMs(),
      holdMs,
      live: new Set(sessions.filter(one => one.state === 'live').map(one => one.peer)),
      lapsed: this.#lapsed(sessions),
      silent: new Set(state.peers.map(one => one.id).filter(isSilent)),
      agesMs: this.#ages(services),
    })
    for (const step of steps) {
      if (!(await isApplied(cluster.change(now => confirmStep(now, step))))) break
      for (const command of step.commands) {
        const isDocument = command.type === 'write_documents'
        log.info({ command: isDocument ? command.writes[0]!.key : command }, 'proposed')
      }
    }
    return true
  }

  #ages(services: Service[]): Map<string, number> {
    const nowMs = this.#init.clock.monotonicMs()
    const keyOf = ({ identity, epoch }: Service) => `${identity} ${epoch}`
    const since = new Map(services.map(keyOf).map(key => [key, this.#assignedMs.get(key) ?? nowMs]))
    this.#assignedMs = since
    return new Map(services.map(one => [one.identity, nowMs - since.get(keyOf(one))!]))
  }

  #lapsed(sessions: readonly PeerSession[]): Set<number> {
    const nowMs = this.#init.clock.monotonicMs()
    const over = sessions.filter(one => one.state === 'lapsed' || one.state === 'gone')
    const since = new Map(over.map(({ peer }) => [peer, this.#lapsedSinceMs.get(peer) ?? nowMs]))
    this.#lapsedSinceMs = since
    const isCertain = ({ peer, state }: PeerSession) =>
      state === 'gone' || nowMs - since.get(peer)! >= lapseMsMin
    return new Set(over.filter(isCertain).map(one => one.peer))
  }
}
