// The composition root of the control process. `Control` creates the API server, the link to the
// data process, gossip and the reconciler, and starts and stops them in order. Everything that
// safety depends on is in the data process, which keeps running if this process dies.

import { accessSync, chmodSync, closeSync, constants, existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import type { FastifyInstance } from 'fastify'
import { createServer } from '../api/server.ts'
import type { Services } from '../api/services.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import type { ConfigReport } from '../common/config-report.ts'
import { ShoalError } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import { findGroup, setAccess } from '../common/os/accounts.ts'
import { makeDir } from '../common/os/make-dir.ts'
import { writePidFile } from '../common/os/process-identity.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { Random } from '../common/random.ts'
import { programVersion } from '../common/version.ts'
import { ClusterPort } from '../data/cluster-port.ts'
import type { DataEvent } from '../data/protocol.ts'
import { type Drives, driveCheckMs } from '../disk/drives.ts'
import { watchDiskErrors } from '../disk/error-totals.ts'
import type { DiskHealthMonitor } from '../disk/health-monitor.ts'
import { DiskWiper } from '../disk/wiper.ts'
import { Grower } from '../drivers/mount/grower.ts'
import { findSystemd } from '../filesystems/boot-units.ts'
import { AlertDispatcher } from '../services/monitoring/alerts/dispatcher.ts'
import type { RemoteApi } from '../services/remote-api/remote-api.ts'
import type { Devices } from '../ublk/devices.ts'
import { guardIntervalMs, readCounters, ShutdownGuard } from '../ublk/shutdown-guard.ts'
import { flushAll, isSystemStopping, unmountAll } from '../ublk/unmount.ts'
import { admission } from './admission.ts'
import { listen } from './api/listener.ts'
import { buildServices } from './api/services.ts'
import { watchBackupMounts } from './backup-mount-watch.ts'
import { ChangeNotices } from './change-notices.ts'
import { watchClients } from './client-watch.ts'
import { dumpCluster } from './cluster-dump.ts'
import { restoreCluster } from './cluster-restore.ts'
import { ConnectionWatch } from './connection-watch.ts'
import { dataConfig, writeDataConfig } from './data-process/config.ts'
import { DataLink, type DataRunner } from './data-process/link.ts'
import { hasSurvivedCrash, ServiceMark } from './directory/crash-evidence.ts'
import { DiskListRepair } from './directory/disk-list-repair.ts'
import { lockDirectory } from './directory/lock.ts'
import { preserveNewerFiles } from './directory/newer-files.ts'
import { removeDevices } from './directory/remove-devices.ts'
import { makeRoomForStart, probeSystemDisk, SystemDisk } from './directory/system-disk.ts'
import { type DockerPlugin, startDockerPlugin } from './docker-plugin.ts'
import { startFloatingServices } from './floating-services.ts'
import { GossipFeed } from './gossip/feed.ts'
import { LogRelay } from './gossip/log-relay.ts'
import type { Gossip } from './gossip/port.ts'
import { watchHosts } from './host-watch.ts'
import { LeaderLoops } from './leader-loops.ts'
import { watchLowSpace } from './low-space.ts'
import { MachineWatch } from './machine-watch.ts'
import { ownFindings } from './own-findings.ts'
import { PeerState } from './peer-state.ts'
import { LocalMaintenance } from './reconcile/local-maintenance.ts'
import { addressesOf, PortAddresses, selfOf, watchAddresses } from './self.ts'
import { StoppedMounts } from './stopped-mounts.ts'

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
/** Timeout for unmounting our devices. `TimeoutStopSec` in the systemd unit must exceed it. */
const unmountMs = 60_000
/** How long the stores wait for the other peers to end their I/O, which includes their unmounts. */
const clusterStopMs = unmountMs + 15_000

/**
 * The parameters of the pause between two reactions to cluster changes: `msPerPeer` for each other
 * peer beyond the first `peersFree`, up to `msMax`.
 */
const wakeGap = { peersFree: 8, msPerPeer: 100, msMax: 4_000 }

/** The control process. It owns all of its components, and the lock on the peer directory. */
export class Control {
  readonly peer: PeerState
  readonly #init: ControlInit
  readonly #apiSocket: string
  readonly #mark: ServiceMark
  #lock: number | undefined
  #link: DataLink | undefined
  #app: FastifyInstance | undefined
  #remote: RemoteApi | undefined
  #plugin: DockerPlugin | undefined
  #grower: Grower | undefined
  #machine: MachineWatch | undefined
  #shutdownGuard: Loop | undefined
  #diskHealth: DiskHealthMonitor | undefined
  #drives: Drives | undefined
  #driveLabels: Loop | undefined
  #devices: Devices | undefined
  #leaderLoops: LeaderLoops | undefined
  #maintenance: Loop | undefined
  #history: Services['history'] | undefined
  #sites: Services['sites'] | undefined
  #runners: Services['sites' | 'taskRunner'][] = []
  #feed: GossipFeed | undefined
  #relay: LogRelay | undefined
  #stopMonitoring: (() => Promise<void>) | undefined
  #stopFloatingServices: (() => Promise<void>) | undefined
  #watches: Pick<Loop, 'stop'>[] = []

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
    makeDirectories(paths)
    // The lock and the socket come first, so that a second daemon fails before it changes anything.
    this.#lock = lockDirectory(paths.dir)
    makeRoomForStart(paths)
    preserveNewerFiles(paths.dir, log)
    const group = await this.#findGroup()
    const link = new DataLink({
      socketPath: paths.dataSocket,
      configPath: paths.dataConfig,
      process: this.#init.process,
      clock,
      log,
      onConnect: hello => {
        this.#shareNbdSocket(group)
        cluster.invalidate()
        this.peer.connected(hello)
      },
      onDisconnect: () => this.peer.disconnected(),
      onHeartbeat: isHung => this.peer.recordHeartbeat(isHung),
      mayKill: () => this.#hasSystemDisk(),
      onEvent: event => this.#onEvent(notices, event),
      onStart: () => this.#prepareDataStart().then(() => services.drill.takeCensus(log)),
      onOutdated: this.#init.onOutdated,
    })
    const cluster = new ClusterPort(link, { clock, random, admission })
    const notices: ChangeNotices = new ChangeNotices(loops, cluster, this.peer)
    const watches = [new StoppedMounts(cluster), new ConnectionWatch(cluster, this.peer)]
    const machineFindings = (): MachineFinding[] =>
      [this.#machine, services.exports, ...watches].flatMap(one => one?.findings() ?? [])
    const services: Services = buildServices({
      dumpCluster: excerpt => dumpCluster(this.#apiSocket, excerpt),
      restoreCluster: (...args) => restoreCluster(this.#apiSocket, ...args),
      ...this.#init,
      grownSizes: () => this.#drives?.grownSizes ?? [],
      machineFindings,
      cluster,
      self: selfOf(config),
      peer: this.peer,
    })
    gossip.onMeasureIo(windowMs => services.stats.measureLocal(windowMs))
    this.#link = link
    this.#devices = services.devices
    this.#leaderLoops = new LeaderLoops({ ...this.#init, cluster, services, peer: this.peer })
    this.#maintenance = this.#makeMaintenance(cluster, services)
    this.#history = services.history
    this.#app = await createServer(services, programVersion(), log, link.firstStart)
    await listen(this.#app, this.#apiSocket, group)
    writePidFile(paths.controlPid, process.pid)
    // This precedes readiness, so that a container engine that starts next finds the plugin.
    this.#plugin = await startDockerPlugin({ ...this.#init, cluster }, this.peer, this.#apiSocket)
    await writeDataConfig(paths, dataConfig(config, paths, availableParallelism()))
    this.#feed = this.#feedGossip(cluster, machineFindings, services)
    this.#startMounting(cluster, services)
    link.start()
    this.#remote = services.remote
    this.#remote.start(this.#app.routing, log, (...all) => services.sites.channels.accept(...all))
    this.#runners = [services.sites, services.taskRunner]
    for (const runner of this.#runners) runner.start(log, loops)
    this.#sites = services.sites
    this.#watchDrives(services)
    this.#stopMonitoring = this.#startMonitoring(cluster, services)
    const onChange = () => this.#maintenance?.wake()
    this.#watches = watches.map(one => one.start(loops))
    this.#watches.push(watchAddresses({ loops, addresses: () => addressesOf(config), onChange }))
    this.#watches.push(watchHosts(loops, cluster, this.peer))
    this.#watches.push(watchLowSpace(loops, cluster, this.peer), this.#followChanges())
    this.#watches.push(watchClients(loops, cluster, this.peer, services.handovers), notices)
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
      cluster,
      peer: this.peer,
    })
    const { paths, clock, loops, log } = this.#init
    const listDevices = () => services.devices.list({ only_devices: true })
    this.#grower = new Grower({ listDevices, loops, log })
    const isMember = () => this.peer.isConnected && this.peer.peerId !== null
    const systemDisk = new SystemDisk({
      dir: paths.dir,
      clock,
      probe: () => probeSystemDisk(paths),
      readLogFault: async () => (isMember() ? (await cluster.state()).log_fault : null),
    })
    this.#machine = new MachineWatch({ ...local, services, systemDisk })
    if (findSystemd()) this.#shutdownGuard = this.#guardShutdown(cluster)
  }

  #guardShutdown({ data }: ClusterPort): Loop {
    const { clock, log, loops } = this.#init
    const removeAllDevices = async () => {
      await this.#link?.stop(dataStopMs)
      await this.#removeDevices()
    }
    const host = { isSystemStopping, readCounters, removeAllDevices }
    const guard = new ShutdownGuard({ data, clock, log, ...host })
    return loops.repeat('watch for blocked devices', guardIntervalMs, () => guard.check())
  }

  /**
   * Prepares the peer directory for a new data process. It rewrites the configuration each time,
   * because that file determines the confinement, and the previous data process could have changed
   * it.
   */
  async #prepareDataStart(): Promise<void> {
    const { config, paths, log } = this.#init
    makeRoomForStart(paths)
    preserveNewerFiles(paths.dir, log)
    const is_vouched_for = config['data.never_restored'] || (await hasSurvivedCrash(paths))
    const settings = dataConfig(config, paths, availableParallelism())
    await writeDataConfig(paths, { ...settings, is_vouched_for })
  }

  async #findGroup(): Promise<number | undefined> {
    const { config, log } = this.#init
    const group = await findGroup(config['api.group'])
    if (group === undefined) {
      const message =
        "api.group does not exist; only root and the daemon's user can use the sockets"
      log.info({ group: config['api.group'] }, message)
    }
    return group
  }

  /** Wakes the loops after each change. A large cluster changes often, so its followers batch that. */
  #followChanges(): Loop {
    const { gossip, loops } = this.#init
    const gapMs = () =>
      Math.min((this.peer.presences.size - wakeGap.peersFree) * wakeGap.msPerPeer, wakeGap.msMax)
    const pass = () => {
      this.#wakeAll()
      return Infinity
    }
    const loop = loops.create({ task: 'follow the changes', pass, retryMs: wakeGap.msMax, gapMs })
    this.peer.onChange(() => {
      // Until gossip knows a new member, it refuses that member's connections.
      this.#feed?.wake()
      if (gapMs() <= 0 || gossip.isLeader()) this.#wakeAll()
      else loop.wake()
    })
    return loop
  }

  #wakeAll(): void {
    this.#leaderLoops?.wake()
    this.#machine?.wake()
    this.#maintenance?.wake()
    this.#remote?.wake()
    for (const runner of this.#runners) runner.wake()
  }

  /** Unmounts the file systems on this peer's devices at system shutdown, while I/O still works. */
  async #unmountDevices(): Promise<void> {
    const { log } = this.#init
    const served = (await this.#devices?.list().catch(() => [])) ?? []
    const paths = served.map(one => one.path).filter(path => path !== '')
    const left = await unmountAll(paths, unmountMs)
    if (left.length > 0)
      log.error({ left }, 'failed to unmount file systems; later writes to them will fail')
    await flushAll(paths, left)
  }

  async #removeDevices(): Promise<void> {
    const { config, paths, log } = this.#init
    await removeDevices(paths, config['device.link_dir']).then(
      devices => log.info({ devices }, 'removed the devices; they return at the next start'),
      err => log.error({ err }, 'failed to remove the devices; the shutdown may hang'),
    )
  }

  /**
   * Stops accepting requests, then lets the data process finish its in-flight I/O and exit. If only the
   * daemon stops, the devices wait for the next start. Otherwise they are unmounted and removed.
   */
  async stop(reason: StopReason = 'daemon'): Promise<void> {
    await this.#machine?.stop()
    await this.#stopFloatingServices?.()
    if (reason !== 'daemon') await this.#unmountDevices()
    this.#shutdownGuard?.stop()
    this.#leaderLoops?.stop()
    this.#maintenance?.stop()
    this.#feed?.stop()
    this.#grower?.stop()
    for (const watch of this.#watches) watch.stop()
    this.#remote?.stop()
    for (const runner of this.#runners) runner.stop()
    await this.#plugin?.close()
    this.#diskHealth?.stop()
    this.#driveLabels?.stop()
    await this.#stopMonitoring?.()
    await this.#app?.close()
    await this.#history?.close()
    await this.#init.gossip.stop()
    await this.#link?.stop(reason === 'cluster' ? clusterStopMs : dataStopMs, reason === 'cluster')
    if (reason !== 'daemon') await this.#removeDevices()
    await this.#mark.remove()
    await rm(this.#init.paths.controlPid, { force: true })
    await rm(this.#init.paths.dataPid, { force: true })
    if (this.#lock !== undefined) closeSync(this.#lock)
    this.#lock = undefined
  }

  /** Opens the NBD socket to the API group. The data process creates it for the owner only. */
  #shareNbdSocket(group: number | undefined): void {
    const { paths, log } = this.#init
    try {
      setAccess(paths.nbdSocket, group)
    } catch (thrown) {
      log.warn(
        { err: thrown },
        'failed to set the permissions of the NBD socket; only the daemon user can use it',
      )
    }
  }

  /** Starts the alerts and the loops that measure and record, and returns the function that stops them. */
  #startMonitoring(cluster: ClusterPort, services: Services): () => Promise<void> {
    const { config, clock, random, log, loops } = this.#init
    const stopTrends = services.trends.start(loops)
    const alerts = new AlertDispatcher({
      cluster,
      clock,
      random,
      log,
      loops,
      settleMs: config['alert.settle_time'],
      selfId: () => this.peer.peerId,
      presenceOf: id => this.peer.presenceOf(id),
      reasons: async () => (await services.status()).reasons,
      summary: async () => (await services.status()).summary,
      deliver: services.alertUrls.deliver,
    }).start()
    const isMember = () => this.peer.isConnected && this.peer.peerId !== null
    const scrubs = services.scrubSchedule.start(loops, isMember)
    this.peer.onChange(() => scrubs.wake())
    const wiper = new DiskWiper(cluster, () => this.peer.peerId).start(loops, isMember)
    this.peer.onChange(() => wiper.wake())
    const others = [
      services.spaceWatch.start(loops, isMember),
      services.freezer.start(loops, isMember),
      watchBackupMounts(loops, cluster, this.peer, this.#apiSocket),
      watchDiskErrors(loops, cluster, isMember),
      services.projectMeter.start(loops, isMember),
      services.replacements.start(loops, isMember),
      services.signIn.start(loops, isMember),
      services.alertUrls.start(loops, isMember),
      services.tokens.uses.start(loops),
    ]
    return () => {
      for (const loop of [alerts, scrubs, wiper, ...others]) loop.stop()
      return stopTrends()
    }
  }

  /** Returns the loop that brings this peer in line with the cluster state after each change. */
  #makeMaintenance(cluster: ClusterPort, services: Services): Loop {
    const { config, paths, clock, log, loops } = this.#init
    const { devices } = services
    const diskList = new DiskListRepair({ dir: paths.dir, cluster, clock, log })
    const ports = new PortAddresses(paths.portsFile)
    const maintenance = new LocalMaintenance({
      cluster,
      devices,
      peer: this.peer,
      log,
      addresses: registered => addressesOf(config, ports.withUnplugged(registered)),
      diskList,
    })
    const pass = async () => {
      // This fails, and is thus retried, until the peer is a member and has the state.
      const { reachable } = await cluster.state()
      if (reachable) void loops.attempt('mark the peer as in service', () => this.#mark.set())
      this.#grower?.wake()
      // This waits for a quorum, which the other steps do not need.
      void loops.attempt('end the transient attachments', () =>
        services.releases.endTransientAttachments(),
      )
      await loops.attempt('share the NBD sockets', () => services.exports.shareSockets())
      await this.#plugin?.refresh()
      await maintenance.run().finally(() => services.transfers.sessions.sweep())
      return Infinity
    }
    const gapMs = config['reconcile.interval']
    return loops.create({ task: 'apply the cluster state locally', pass, retryMs: gapMs, gapMs })
  }

  #feedGossip(
    cluster: ClusterPort,
    ofMachine: () => MachineFinding[],
    { remote }: Services,
  ): GossipFeed {
    const { paths, config, clock, log, loops, gossip } = this.#init
    gossip.onDigest((peer, digest) => this.peer.recordDigest(peer, digest))
    this.#relay = new LogRelay({ gossip, data: cluster.data, loops })
    gossip.onEvent((peer, event) => log.info({ ...event, peer }, event.message))
    gossip.onPresence(() => {
      this.peer.presences = new Map(gossip.peers().map(one => [one.peer, one.presence]))
      this.peer.changed()
    })
    const digestMs = config['gossip.digest_interval']
    const health = () => this.#diskHealth?.readings() ?? []
    const parts = { gossip, cluster, peer: this.peer, clock, loops }
    const grownSizes = () => this.#drives?.grownSizes ?? []
    const machineFindings = () => ownFindings(ofMachine(), paths, remote)
    const onView = () => this.#relay?.wake()
    return new GossipFeed({ ...parts, digestMs, health, machineFindings, grownSizes, onView })
  }

  #watchDrives({ diskHealth, disks: { drives } }: Services): void {
    const { log, loops } = this.#init
    this.#diskHealth = diskHealth
    diskHealth.start(log, loops)
    this.#drives = drives
    this.#driveLabels = loops.repeat('label the drives', driveCheckMs, async () => {
      await drives.label()
      await drives.measure()
    })
  }

  #onEvent(notices: ChangeNotices, event: DataEvent): void {
    if (event.event === 'task') this.peer.tasks.update(event.data)
    else if (event.event === 'claim.wanted')
      void this.#sites?.tieBreaker.claim(event.data.generation, event.data.breaker)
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

function makeDirectories(paths: PeerPaths): void {
  try {
    // Other users must traverse the directory to reach the sockets, but may not read keys, state or
    // logs.
    makeDir(paths.dir, 0o711)
    for (const dir of [paths.run, paths.deviceDir, paths.logDir]) makeDir(dir)
    chmodSync(paths.logDir, 0o700)
    // The directories may already exist and belong to another user.
    accessSync(paths.run, constants.W_OK)
  } catch (thrown) {
    const { code = '', message } = thrown as NodeJS.ErrnoException
    // In another directory, a member would start without its identity.
    const isDiskFault = ['EROFS', 'EIO', 'ENOSPC'].includes(code) && existsSync(paths.run)
    throw new ShoalError('usage', `cannot use ${paths.dir} as the peer directory`, {
      why: message,
      next: isDiskFault
        ? 'check the kernel log, and make that file system writable again'
        : 'choose another directory with --dir, or give this user write access',
    })
  }
}
