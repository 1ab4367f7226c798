// The control process of one peer: the product's services and loops, wired as `Control` wires them, but
// without sockets, files and libp2p. An error that only a bug can cause ends the run.
import type { Services } from '../../../src/api/services.ts'
// The product imports this module and its imports on first use, which would take real time.
import '../../../src/clients/restore/cluster.ts'
import { loadConfig } from '../../../src/common/config.ts'
import { ConfigReport } from '../../../src/common/config-report.ts'
import { toShoalError } from '../../../src/common/errors.ts'
import type { Log } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { type Random, seededRandom } from '../../../src/common/random.ts'
import { admission } from '../../../src/daemon/admission.ts'
import { buildServices } from '../../../src/daemon/api/services.ts'
import { dumpCluster } from '../../../src/daemon/cluster-dump.ts'
import { startClusterLoops } from '../../../src/daemon/cluster-loops.ts'
import { restoreCluster } from '../../../src/daemon/cluster-restore.ts'
import { startFloatingServices } from '../../../src/daemon/floating-services.ts'
import { type Digest, noGossip } from '../../../src/daemon/gossip/port.ts'
import { PeerState } from '../../../src/daemon/peer-state.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { Devices } from '../../../src/ublk/devices.ts'
import { remoteClient } from './api.ts'
import type { Peer } from './peer.ts'
import { Process } from './scheduler.ts'

const flags = { 'net.advertise': ['10.0.0.1:7440'], 'api.remote': false }
const config = loadConfig({ flags })
const settings = new ConfigReport({ flags })

/** One run of a peer's control process. */
export class ControlProcess extends Process {
  readonly peer: Peer
  readonly random: Random
  readonly log: Log
  readonly loops: Loops
  readonly port: ClusterPort
  readonly state: PeerState
  readonly services: Services
  #isNotified = false
  /** The events that have become due during a pause; null while it runs. */
  #deferred: (() => void)[] | null = null

  constructor(peer: Peer) {
    const { world } = peer.cluster
    super(world.scheduler, peer.name, () => peer.wallMs())
    this.peer = peer
    this.random = seededRandom(world.dice.below(2 ** 32))
    this.log = traceLog(peer)
    this.loops = new Loops(this, this.log)
    this.state = new PeerState(this)
    const { random, log, loops } = this
    const init = { clock: this, random, admission }
    this.port = new ClusterPort(peer.data.portFor(this), init)
    const parts = { cluster: this.port, config, peer: this.state, clock: this, log, loops }
    const paths = peerPaths(`/nonexistent/${peer.name}`)
    const services = buildServices({
      ...parts,
      settings,
      paths,
      self: { peerName: peer.name, addresses: [], domains: { rack: '', zone: '' } },
      gossip: noGossip,
      stopDaemon: () => undefined,
      connect: (address, limitMs) => remoteClient(this, address, limitMs),
      ...(world.savesConfigurations && {
        dumpCluster: excerpt => dumpCluster(paths.apiSocket, excerpt),
      }),
      restoreCluster: (...args) => restoreCluster(paths.apiSocket, ...args),
    })
    this.services = { ...services, localUser: async () => 'root' }
    startClusterLoops({ ...parts, random, services })
    const pass = () => services.transfers.sessions.sweep().then(() => Infinity)
    loops.create({
      task: 'sweep the transfers',
      pass,
      retryMs: 1_000,
      gapMs: 1_000,
      followsChanges: true,
    })
    this.state.onChange(() => loops.wake())
    const devices = {
      detach: (name: string) => peer.shares.detach(this, name),
    } as unknown as Devices
    this.run(() => {
      startFloatingServices({
        ...parts,
        paths,
        devices,
        exports: services.exports,
        apiSocket: paths.apiSocket,
      })
      this.state.connected(peer.data.answer('hello', {} as never))
    })
  }

  /** Stops or resumes the process, as SIGSTOP and SIGCONT do. */
  setPaused(isPaused: boolean): void {
    const due = this.#deferred ?? []
    this.#deferred = isPaused ? due : null
    if (!isPaused) for (const call of due) super.after(0, call)
  }

  override after(ms: number, call: () => void): () => void {
    let isCancelled = false
    const fire = () => (this.#deferred ? this.#deferred.push(fire) : isCancelled || call())
    const cancel = super.after(ms, fire)
    return () => {
      isCancelled = true
      cancel()
    }
  }

  override deliver(call: () => void): void {
    if (this.#deferred) this.#deferred.push(call)
    else super.deliver(call)
  }

  override sleep(ms: number): Promise<void> {
    return new Promise(resolve => this.after(ms, resolve))
  }

  /** Delivers an event of the data process or of gossip. It precedes any later reply, as on the socket. */
  notify(): void {
    this.port.invalidate()
    if (this.#isNotified) return
    this.#isNotified = true
    this.after(0, () => {
      this.#isNotified = false
      this.receiveGossip()
      this.state.changed()
    })
  }

  /** Updates what gossip reports about the other peers. */
  receiveGossip(): void {
    const others = this.peer.cluster.peers.filter(one => one !== this.peer)
    const isHeard = (one: Peer) =>
      one.control && !one.isMuted && one.isConnected && this.peer.isConnected
    this.state.presences = new Map(others.map(one => [one.id, isHeard(one) ? 'up' : 'down']))
    for (const one of others.filter(isHeard)) this.state.recordDigest(one.id, digestOf(one))
  }
}

function digestOf({ id, control }: Peer): Digest {
  const space = { size_bytes: 2 ** 31, used_bytes: 4096, free_bytes: 2 ** 30 }
  return {
    kind: 'digest',
    state: 'up',
    sent_at_ms: 0,
    map_epoch: 0,
    load_percent: 0,
    control_version: '',
    data_version: '',
    disks: [{ id, ...space, state: 'open', write_us: 0, full: 'no' }],
    scrubs: [],
    failures: control!.loops.failures(),
  }
}

/** Returns a log that writes warnings and errors to the trace. */
function traceLog({ name, cluster: { world } }: Peer): Log {
  const write = (isTraced: boolean) => (fields: { err?: unknown } | string, message?: string) => {
    const err = typeof fields === 'string' ? undefined : fields.err
    if (err !== undefined && toShoalError(err).code === 'internal')
      world.fail('internal-error', `${name}: ${message}: ${(err as Error).stack}`)
    else if (isTraced || err !== undefined)
      world.trace(name, () => `logs: ${message ?? fields}${err ? ` (${err})` : ''}`)
  }
  const [quiet, traced] = [write(false), write(true)]
  const log = { debug: quiet, info: quiet, warn: traced, error: traced, child: () => log }
  return log as unknown as Log
}
