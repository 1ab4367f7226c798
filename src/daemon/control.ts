// The control process, composed: started and stopped in order. What safety needs lives in the data
// process, which outlives this one.
import { accessSync, chmodSync, closeSync, constants } from 'node:fs'
import { rm } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import type { FastifyInstance } from 'fastify'
import { createServer } from '../api/server.ts'
import type { Services } from '../api/services.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import { ShoalError } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import { makeDir } from '../common/os/make-dir.ts'
import { writePidFile } from '../common/os/process-identity.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { Random } from '../common/random.ts'
import { programVersion } from '../common/version.ts'
import { ClusterPort } from '../data/cluster-port.ts'
import type { DataEvent } from '../data/protocol.ts'
import type { Devices } from '../ublk/devices.ts'
import { unmountAll } from '../ublk/unmount.ts'
import { listen } from './api/listener.ts'
import { buildServices, readStoreStates, readUsedBytes } from './api/services.ts'
import { findGroup, setAccess } from './api/socket-access.ts'
import { dataConfig, writeDataConfig } from './data-process/config.ts'
import { DataLink, type DataRunner } from './data-process/link.ts'
import { DiskListRepair } from './directory/disk-list-repair.ts'
import { lockDirectory } from './directory/lock.ts'
import { preserveNewerScrubFile } from './directory/newer-scrubs.ts'
import { GossipFeed } from './gossip/feed.ts'
import type { Gossip } from './gossip/port.ts'
import { PeerState } from './peer-state.ts'
import { LocalMaintenance } from './reconcile/local-maintenance.ts'
import { ReconcileLoop } from './reconcile/loop.ts'
import { tableLimits } from './reconcile/tables.ts'
import { addressesOf, selfOf, watchAddresses } from './self.ts'

export interface ControlInit {
  config: Config
  paths: PeerPaths
  clock: Clock
  random: Random
  log: Log
  process: DataRunner
  gossip: Gossip
}

/** Of the 5 s that a stop may take, this much is the data process' own. */
const dataStopMs = 4_500
/** How long file systems on our devices may take until they are unmounted; systemd/ allows for it. */
const unmountMs = 60_000

export class Control {
  readonly peer: PeerState
  readonly #init: ControlInit
  readonly #apiSocket: string
  #lock: number | undefined
  #link: DataLink | undefined
  #app: FastifyInstance | undefined
  #devices: Devices | undefined
  #loop: ReconcileLoop | undefined
  #feed: GossipFeed | undefined
  #endWatch: () => void = () => undefined

  constructor(init: ControlInit) {
    this.#init = init
    this.#apiSocket = init.config['api.socket'] ?? init.paths.apiSocket
    this.peer = new PeerState(init.clock)
  }

  async start(): Promise<void> {
    const { config, paths, clock, random, log } = this.#init
    makeDirectories(paths)
    // FIRST lock and socket: a second daemon of this directory ends there and touches nothing.
    this.#lock = lockDirectory(paths.dir)
    const group = await findGroup(config['api.group'])
    const link = new DataLink({
      socketPath: paths.dataSocket,
      configPath: paths.dataConfig,
      process: this.#init.process,
      clock,
      log,
      onConnect: hello => {
        this.#openNbd(group)
        cluster.invalidate()
        this.peer.connected(hello)
      },
      onDisconnect: () => this.peer.disconnected(),
      onEvent: event => this.#onEvent(cluster, event),
      onStart: () => preserveNewerScrubFile(paths.dir, log),
    })
    const cluster = new ClusterPort(link, { clock, random })
    const self = selfOf(config)
    const services = buildServices({ cluster, config, paths, self, peer: this.peer, clock })
    this.#link = link
    this.#devices = services.devices
    this.#loop = this.#makeLoop(cluster, services)
    this.#app = await createServer(services, programVersion(), log)
    await listen(this.#app, this.#apiSocket, group)
    writePidFile(paths.controlPid, process.pid)
    await writeDataConfig(paths, dataConfig(config, paths, availableParallelism()))
    this.#feed = this.#feedGossip(cluster)
    link.start()
    this.peer.onChange(() => {
      this.#loop?.wake()
      this.#feed?.wake()
    })
    this.#endWatch = watchAddresses({
      clock,
      addresses: () => addressesOf(config),
      onChange: () => this.#loop?.wake(),
    })
  }

  /** Before the machine goes down; everything is served meanwhile. */
  async unmountDevices(): Promise<void> {
    const { log } = this.#init
    const served = (await this.#devices?.list().catch(() => [])) ?? []
    const paths = served.map(one => one.path).filter(path => path !== '')
    const left = await unmountAll(paths, unmountMs)
    if (left.length > 0) log.error({ left }, 'file systems are still mounted: they lose writes')
  }

  /** Orderly: no new requests, then the data process finishes what is in flight and ends. */
  async stop(): Promise<void> {
    this.#loop?.stop()
    this.#feed?.stop()
    this.#endWatch()
    await this.#app?.close()
    await this.#init.gossip.stop()
    await this.#link?.stop(dataStopMs)
    await rm(this.#init.paths.controlPid, { force: true })
    await rm(this.#init.paths.dataPid, { force: true })
    if (this.#lock !== undefined) closeSync(this.#lock)
    this.#lock = undefined
  }

  /** The data process makes it for our user alone. */
  #openNbd(group: number | undefined): void {
    const { paths, log } = this.#init
    try {
      setAccess(paths.nbdSocket, group)
    } catch (thrown) {
      log.warn({ err: thrown }, 'only the user of the daemon may use the NBD socket')
    }
  }

  #makeLoop(cluster: ClusterPort, services: Services): ReconcileLoop {
    const { config, paths, clock, log } = this.#init
    const { devices } = services
    const addresses = () => addressesOf(config)
    const diskList = new DiskListRepair({ dir: paths.dir, cluster, clock, log })
    const upkeep = new LocalMaintenance({
      cluster,
      devices,
      peer: this.peer,
      log,
      addresses,
      diskList,
    })
    return new ReconcileLoop(cluster, {
      clock,
      log,
      limits: {
        ...tableLimits,
        joinsMax: config['reconcile.joins_max'],
        backoffMsMax: config['reconcile.hold_back_max'],
      },
      intervalMs: config['reconcile.interval'],
      usedBytes: () => readUsedBytes(cluster, this.peer),
      storeStates: () => readStoreStates(cluster, this.peer),
      local: () => upkeep.run(),
    })
  }

  #feedGossip(cluster: ClusterPort): GossipFeed {
    const { config, clock, log, gossip } = this.#init
    gossip.onDigest((peer, digest) => this.peer.recordDigest(peer, digest))
    // A hint: the data process follows by itself, but what was read before is old now.
    gossip.onMapEpoch(() => cluster.invalidate())
    gossip.onEvent((peer, event) => log.info({ ...event, peer }, event.message))
    gossip.onPresence(() => {
      this.peer.presences = new Map(gossip.peers().map(one => [one.peer, one.presence]))
      this.peer.changed()
    })
    const digestMs = config['gossip.digest_interval']
    return new GossipFeed({ gossip, cluster, peer: this.peer, clock, log, digestMs })
  }

  #onEvent(cluster: ClusterPort, event: DataEvent): void {
    if (event.event === 'task') this.peer.tasks.update(event.data)
    else if (event.event === 'event') {
      const { clock, log, gossip } = this.#init
      log.info(event.data, event.data.message)
      gossip.publishEvent({ kind: 'event', time_ms: clock.nowMs(), ...event.data })
    } else {
      cluster.invalidate()
      this.peer.changed()
    }
  }
}

function makeDirectories(paths: PeerPaths): void {
  try {
    // Others pass through to the sockets; keys, state and logs are not for them.
    makeDir(paths.dir, 0o711)
    for (const dir of [paths.run, paths.deviceDir, paths.logDir]) makeDir(dir)
    chmodSync(paths.logDir, 0o700)
    // They may be there, and be another user's.
    accessSync(paths.run, constants.W_OK)
  } catch (thrown) {
    throw new ShoalError('usage', `${paths.dir} cannot be the directory of a peer`, {
      why: (thrown as Error).message,
      next: 'choose another one: --dir; or let this user write there',
    })
  }
}
