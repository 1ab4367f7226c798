// Gathers the input of `shoal status` from the data process, from gossip and from the services.
import type { Services } from '../../api/services.ts'
import type { Config } from '../../common/config.ts'
import { ShoalError } from '../../common/errors.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Address, ClusterState } from '../../data/state.ts'
import { clientStatus } from '../../services/cluster/health/client-status.ts'
import { clusterStatus, type StatusView } from '../../services/cluster/health/status.ts'
import type { HealthSources, LocalContext } from '../../services/cluster/health-source.ts'
import {
  clientFindings,
  restrictedGuestFindings,
} from '../../services/volume/health/client-findings.ts'
import { LocalClients } from '../../services/volume/local-clients.ts'
import { isRestricted } from '../../state/grants.ts'
import { healthSources } from '../health-sources.ts'
import { ownFindings } from '../own-findings.ts'
import { type ReportSources, readOwnReport } from '../own-report.ts'
import type { PeerState } from '../peer-state.ts'
import { addressesOf } from '../self.ts'

/** The parts of the daemon that the status reads. */
export interface StatusInit extends ReportSources {
  config: Config
  paths: PeerPaths
  peer: PeerState
}

type StatusServices = Pick<
  Services,
  'remote' | 'handovers' | 'sites' | 'movement' | 'diskHealth' | 'trends' | 'recordedTasks'
>

/**
 * Returns the status as this peer sees it.
 * @throws ShoalError `unavailable` or `timeout` if the data process does not respond.
 */
export function readStatus(init: StatusInit, services: StatusServices): Promise<StatusView> {
  return init.peer.unlessHung(() => gatherStatus(init, services)).catch(explainTimeout)
}

async function gatherStatus(init: StatusInit, services: StatusServices): Promise<StatusView> {
  const { cluster, config, peer } = init
  const self = peer.peerId
  const state = await cluster.state()
  const [time, data, movement, network, local] = await Promise.all([
    cluster.time(),
    cluster.data.request('status.get', { elsewhere: true }),
    services.movement.tasks(),
    readNetwork(cluster, state),
    localSources(init, services),
  ])
  const ownPaths = network.paths.filter(path => path.from === self)
  const health = () => services.diskHealth.readings()
  const machineFindings = () => ownFindings(init.machineFindings?.() ?? [], services.remote)
  const reports = peer.reports(
    await readOwnReport({ ...init, health, machineFindings }, state, ownPaths),
  )
  const context: LocalContext = { state, self, reports, presenceOf: id => peer.presenceOf(id) }
  if (isRestricted(state, self)) return clientStatus(context, local)
  const sources = healthSources({
    addresses: addressesNow(config),
    claim: services.sites.tieBreaker.lastClaim,
    sideWrites: await readSideWrites(services, state, time.time_ms),
    backoffMsMax: config['reconcile.resync_backoff_max'],
    domains: { rack: config['peer.rack'], zone: config['peer.zone'] },
  })
  const protection = [
    ...services.sites.tasks.listIn(state, time.time_ms),
    ...services.recordedTasks.listIn(state),
  ]
  const tasks = peer.tasks.list()
  const input = { ...context, ...network, time, data, movement, protection, tasks }
  return clusterStatus(input, { ...sources, ...local })
}

/**
 * Rethrows a timeout of the status with advice of its own. The usual advice after a timeout is to
 * run `shoal status`, which would lead in a circle here.
 */
function explainTimeout(thrown: unknown): never {
  if (!(thrown instanceof ShoalError) || thrown.code !== 'timeout') throw thrown
  throw new ShoalError('timeout', 'the data process of this peer does not respond', {
    why: thrown.message,
    next: 'run shoal status on another peer; here, the process is restarted after a minute, unless the system disk hangs: check the kernel log',
  })
}

/** Returns the sources that describe the local peer. A restricted client has them too. */
async function localSources(
  { cluster }: StatusInit,
  { handovers }: StatusServices,
): Promise<HealthSources<LocalContext>> {
  const flagged = await new LocalClients(cluster).flagged()
  return {
    clients: ({ state, self, reports }) => [
      ...clientFindings(state, self, flagged),
      ...restrictedGuestFindings(
        state,
        reports.disksWhere(disk => disk.full !== 'no'),
      ),
    ],
    handovers: ({ state }) => handovers.findings(state),
  }
}

/**
 * Returns the amount of recent writes on this side of a split cluster: those since it continued
 * alone, or else those of the last day.
 */
async function readSideWrites({ trends }: StatusServices, state: ClusterState, nowMs: number) {
  if (!state.rival && typeof state.other_only_voter !== 'number') return undefined
  const continued = state.events.findLast(event => event.code === 'continued_alone')
  return trends.writesSince(continued?.time_ms ?? nowMs - 86_400_000)
}

/** Gathers what the data processes know about the paths, and about the peers at their ends. */
async function readNetwork(cluster: ClusterPort, state: ClusterState) {
  // Another peer may still reach one that is marked down.
  const elsewhere = state.reachable && state.peers.some(one => one.state === 'down')
  const [paths, voterAnswers] = await Promise.all([
    cluster.data.request('net.paths', { elsewhere }),
    state.reachable ? [] : cluster.data.request('net.ask_voters', {}),
  ])
  return { paths, voterAnswers }
}

/**
 * Returns the current network addresses of this peer, or undefined if they cannot be read, for example
 * without a free file descriptor.
 */
function addressesNow(config: Config): Address[] | undefined {
  try {
    return addressesOf(config)
  } catch {
    return undefined
  }
}
