// The composition root of the control process. `Control` creates the API server, the link to the
// data process, gossip and the reconciler, and starts and stops them in order. Everything that
// safety depends on is in the data process, which keeps running if this process dies.

import { type FileHandle, rm } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import type { FastifyInstance } from 'fastify'
import { createServer } from '../api/server.ts'
import type { Services } from '../api/services.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import type { ConfigReport } from '../common/config-report.ts'
import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import { writePidFile } from '../common/os/process-identity.ts'
import { readRunQueueTimes } from '../common/os/thread-times.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { Random } from '../common/random.ts'
import { programVersion } from '../common/version.ts'
import { ClusterPort } from '../data/cluster-port.ts'
import type { DataEvent } from '../data/protocol.ts'
import { driveCheckMs } from '../disk/drives.ts'
import { findSystemd } from '../filesystems/boot-units.ts'
import type { ReadFreeSpace } from '../services/volume/space/limits.ts'
import { admission } from './admission.ts'
import { keepListening, listen } from './api/listener.ts'
import { buildServices } from './api/services.ts'
import { watchBackupMounts } from './backup-mount-watch.ts'
import { ChangeNotices, wakeOnChanges } from './change-notices.ts'
import { dumpCluster } from './cluster-dump.ts'
import { startClusterLoops, startWatchLoops } from './cluster-loops.ts'
import { restoreCluster } from './cluster-restore.ts'
import { ConnectionWatch } from './connection-watch.ts'
import { dataConfig, writeDataConfig } from './data-process/config.ts'
import { DataLink, type DataRunner } from './data-process/link.ts'
import { DeviceShutdown, unmountMs } from './device-shutdown.ts'
import { ServiceMark } from './directory/crash-evidence.ts'
import { restoreDeletedFiles } from './directory/deleted-files.ts'
import { DiskListWatch } from './directory/disk-list.ts'
import { lockDirectory } from './directory/lock.ts'
import { preserveNewerFiles } from './directory/newer-files.ts'
import {
  findApiGroup,
  makeDirectories,
  prepareDataStart,
  shareNbdSocket,
} from './directory/prepare.ts'
import { makeRoomForStart, probeSystemDisk, SystemDisk } from './directory/system-disk.ts'
import { type DockerPlugin, startDockerPlugin } from './docker-plugin.ts'
import { startFloatingServices } from './floating-services.ts'
import { GossipFeed } from './gossip/feed.ts'
import { LogRelay } from './gossip/log-relay.ts'
import type { Gossip } from './gossip/port.ts'
import { startLocalLoop } from './local-loop.ts'
import { MachineWatch } from './machine-watch.ts'
import { MountWatch } from './mounts/mount-watch.ts'
import { ownFindings } from './own-findings.ts'
import { PeerState } from './peer-state.ts'
import { ProcessorWatch } from './processor-watch.ts'
import { selfOf } from './self.ts'

/** Configuration and injected dependencies of `Control`. */
export interface ControlInit {
  config: Config
  settings: ConfigReport
  paths: PeerPaths
  clock: Clock
  random: Random
  log: Log
  loops: Loops
  process: DataRunner
  gossip: Gossip
  /**
   * Called if another version of Shoal has been installed, so that the control process must be
   * restarted.
   */
  onOutdated: () => void
  /** Called when the operator stops the cluster. The caller then calls `stop`. */
  stopDaemon: () => void
}

/** Why the daemon stops: alone, because its machine shuts down, or together with all peers. */
export type StopReason = 'daemon' | 'system' | 'cluster'

/**
 * The time that the data process gets to shut down, out of the 5 s that the whole shutdown may
 * take.
 */
const dataStopMs = 4_500
/** How long the stores wait for the other peers to end their I/O, which includes their unmounts. */
const clusterStopMs = unmountMs + 15_000

/** The control process. It owns all of its components, and the lock on the peer directory. */
export class Control {
  readonly peer: PeerState
  readonly #init: ControlInit
  readonly #apiSocket: string
  readonly #mark: ServiceMark
  #lock: FileHandle | undefined
  #link: DataLink | undefined
  #app: FastifyInstance | undefined
  #services: Services | undefined
  #plugin: DockerPlugin | undefined
  #machine: MachineWatch | undefined
  #mounts: MountWatch | undefined
  #deviceShutdown: DeviceShutdown | undefined
  #relay: LogRelay | undefined
  #saveTrends: (() => Promise<void>) | undefined
  #stopFloatingServices: (() => Promise<void>) | undefined

  constructor(init: ControlInit) {
    this.#init = init
    this.#apiSocket = init.config['api.socket'] ?? init.paths.apiSocket
    this.peer = new PeerState(init.clock)
    this.#mark = new ServiceMark(init.paths.serviceMark)
  }

  /**
   * Starts the API, and begins connecting to the data process in the background.
   * @throws ShoalError `conflict` if another daemon uses the directory or the socket; `usage` if
   *   either is not writable.
   */
  async start(): Promise<void> {
    const { config, paths, clock, random, log, loops, gossip } = this.#init
    await makeDirectories(paths)
    // The lock and the socket come first, so that a second daemon fails before it changes anything.
    this.#lock = await lockDirectory(paths.dir)
    await makeRoomForStart(paths)
    await preserveNewerFiles(paths.dir, log)
    const group = await findApiGroup(config, log)
    const link = new DataLink({
      socketPath: paths.dataSocket,
      configPath: paths.dataConfig,
      process: this.#init.process,
      clock,
      log,
      onConnect: hello => {
        void shareNbdSocket(paths, group, log)
        cluster.invalidate()
        this.peer.connected(hello)
      },
      onDisconnect: () => this.peer.disconnected(),
      onHeartbeat: isHung => this.peer.recordHeartbeat(isHung),
      mayKill: () => this.#hasSystemDisk(),
      onEvent: event => this.#onEvent(notices, event),
      onStart: () =>
        prepareDataStart(config, paths, log).then(() => services.drill.takeCensus(log)),
      onOutdated: this.#init.onOutdated,
    })
    const cluster = new ClusterPort(link, { clock, random, admission })
    const notices: ChangeNotices = new ChangeNotices(loops, cluster, this.peer)
    const watches = this.#makeWatches(cluster)
    const machineFindings = (): MachineFinding[] =>
      [this.#machine, this.#plugin, services.exports.sockets, ...watches].flatMap(
        one => one?.findings() ?? [],
      )
    const services: Services = buildServices({
      dumpCluster: excerpt => dumpCluster(this.#apiSocket, excerpt),
      restoreCluster: (...args) => restoreCluster(this.#apiSocket, ...args),
      ...this.#init,
      grownSizes: () => services.disks.drives.grownSizes,
      machineFindings,
      mountUsages: () => this.#mounts!.usages(),
      cluster,
      self: selfOf(config),
      peer: this.peer,
    })
    gossip.onMeasureIo(windowMs => services.stats.measureLocal(windowMs))
    this.#link = link
    this.#services = services
    this.#deviceShutdown = new DeviceShutdown(services.devices, this.#init)
    this.#app = await createServer(services, programVersion(), log, link.firstStart)
    await listen(this.#app, this.#apiSocket, group)
    keepListening(this.#app, this.#apiSocket, group, loops)
    writePidFile(paths.controlPid, process.pid)
    // This precedes readiness, so that a container engine that starts next finds the plugin.
    this.#plugin = await startDockerPlugin({ ...this.#init, cluster }, this.peer, this.#apiSocket)
    await writeDataConfig(paths, dataConfig(config, paths, availableParallelism()))
    this.#feedGossip(cluster, machineFindings, services)
    this.#startMounting(cluster, services)
    link.start()
    services.remote.start(this.#app.routing, log, (...all) =>
      services.sites.channels.accept(...all),
    )
    for (const watch of watches) watch.start(loops)
    this.#startLoops(cluster, services, group)
  }

  /** Returns the periodic checks whose findings are part of this peer's report. */
  #makeWatches(cluster: ClusterPort) {
    const { clock, paths, process: dataProcess } = this.#init
    return [
      new ProcessorWatch(clock, () => readRunQueueTimes(dataProcess.pid)),
      new DiskListWatch(paths.dir),
      this.#watchMounts(cluster),
      new ConnectionWatch(cluster, this.peer),
    ]
  }

  #watchMounts(cluster: ClusterPort): MountWatch {
    const { config, paths, clock, log } = this.#init
    const trims = { path: paths.trimsFile, intervalMs: config['device.trim_interval'] }
    const readFreeSpace: ReadFreeSpace = state => this.#services!.capacity.freeSpace(state)
    this.#mounts = new MountWatch({ cluster, clock, log, trims, readFreeSpace })
    return this.#mounts
  }

  #startLoops(cluster: ClusterPort, services: Services, group: number | undefined): void {
    const { paths, log, loops, gossip } = this.#init
    const parts = { ...this.#init, cluster, services, peer: this.peer }
    startClusterLoops(parts)
    startWatchLoops(parts)
    const local = startLocalLoop({ ...parts, mark: this.#mark, plugin: this.#plugin })
    const shareSockets = () => shareNbdSocket(paths, group, log).then(() => local.wake())
    const dataPid = () => this.#init.process.pid
    restoreDeletedFiles({ paths, loops, mark: this.#mark, dataPid, shareSockets })
    watchBackupMounts(loops, cluster, this.peer, this.#apiSocket)
    services.diskHealth.start(log, loops)
    loops.repeat('label the drives', driveCheckMs, async () => {
      await services.disks.drives.label()
      await services.disks.drives.measure()
    })
    this.#saveTrends = services.trends.start(loops)
    wakeOnChanges(loops, this.peer, () => gossip.isLeader())
  }

  /** A data process that waits for a failed system disk still serves I/O, and might not start again. */
  #hasSystemDisk(): boolean {
    return this.#machine?.findings().every(one => one.code !== 'system_disk_failed') === true
  }

  /** Starts the parts that mount volumes on this machine. */
  #startMounting(cluster: ClusterPort, services: Services): void {
    const local = { ...this.#init, devices: services.devices, apiSocket: this.#apiSocket }
    this.#stopFloatingServices = startFloatingServices({
      ...local,
      exports: services.exports,
      whyFull: volumes => this.#mounts!.whyFull(volumes),
      cluster,
      peer: this.peer,
    })
    const { paths, clock } = this.#init
    const isMember = () => this.peer.isConnected && this.peer.peerId !== null
    const systemDisk = new SystemDisk({
      dir: paths.dir,
      clock,
      probe: () => probeSystemDisk(paths),
      readLogFault: async () => (isMember() ? (await cluster.state()).log_fault : null),
    })
    this.#machine = new MachineWatch({ ...local, services, systemDisk })
    if (findSystemd())
      this.#deviceShutdown?.guard(cluster.data, async () => this.#link?.stop(dataStopMs))
  }

  /**
   * Stops accepting requests, then lets the data process finish its in-flight I/O and exit. If only the
   * daemon stops, the devices wait for the next start. Otherwise they are unmounted and removed.
   */
  async stop(reason: StopReason = 'daemon'): Promise<void> {
    this.#mounts?.stopTrims()
    await this.#machine?.stop()
    await this.#stopFloatingServices?.()
    if (reason !== 'daemon') await this.#deviceShutdown?.unmount()
    this.#init.loops.stop()
    await this.#plugin?.close()
    await this.#saveTrends?.()
    await this.#app?.close()
    await this.#services?.history.close()
    await this.#init.gossip.stop()
    await this.#link?.stop(reason === 'cluster' ? clusterStopMs : dataStopMs, reason === 'cluster')
    if (reason !== 'daemon') await this.#deviceShutdown?.remove()
    await this.#mark.remove()
    await rm(this.#init.paths.controlPid, { force: true })
    await rm(this.#init.paths.dataPid, { force: true })
    await this.#lock?.close()
    this.#lock = undefined
  }

  #feedGossip(
    cluster: ClusterPort,
    ofMachine: () => MachineFinding[],
    { remote, diskHealth, disks }: Services,
  ): void {
    const { config, clock, log, loops, gossip } = this.#init
    gossip.onDigest((peer, digest) => this.peer.recordDigest(peer, digest))
    this.#relay = new LogRelay({ gossip, data: cluster.data, loops })
    gossip.onEvent((peer, event) => log.info({ ...event, peer }, event.message))
    gossip.onPresence(() => {
      this.peer.presences = new Map(gossip.peers().map(one => [one.peer, one.presence]))
      this.peer.changed()
    })
    const digestMs = config['gossip.digest_interval']
    const health = () => diskHealth.readings()
    const parts = { gossip, cluster, peer: this.peer, clock, loops }
    const grownSizes = () => disks.drives.grownSizes
    const machineFindings = () => ownFindings(ofMachine(), remote)
    const onView = () => this.#relay?.wake()
    const mountUsages = () => this.#mounts!.usages()
    const sources = { health, machineFindings, grownSizes, mountUsages }
    const feed = new GossipFeed({ ...parts, ...sources, digestMs, onView })
    // Until gossip knows a new member, it refuses that member's connections, so this wake is never batched.
    this.peer.onChange(() => feed.wake())
  }

  #onEvent(notices: ChangeNotices, event: DataEvent): void {
    if (event.event === 'task') this.peer.tasks.update(event.data)
    else if (event.event === 'claim.wanted') void this.#services?.sites.tieBreaker.claim(event.data)
    else if (event.event === 'event') {
      const { clock, log, gossip } = this.#init
      log.info(event.data, event.data.message)
      gossip.publishEvent({ kind: 'event', time_ms: clock.nowMs(), ...event.data })
    } else {
      if (event.event === 'state.changed') this.#relay?.wake()
      notices.receive(event)
    }
  }
}
