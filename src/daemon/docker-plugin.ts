// Starts the volume plugin for Docker and Podman inside the control process. The plugin is a client
// of the peer's own API, and reads the cluster state directly only to list its volumes.
import { resolve } from 'node:path'
import { ApiClient } from '../api/client.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import { toShoalError } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import type { PeerPaths } from '../common/paths.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { VolumeDriver } from '../drivers/docker/driver.ts'
import { inspectVolume } from '../drivers/docker/engines.ts'
import { relayedSocket } from '../drivers/docker/relay.ts'
import { createPluginServer } from '../drivers/docker/server.ts'
import { run } from '../filesystems/file-systems.ts'
import { keepListening, listen, restoreWhenLost } from './api/listener.ts'

const relayUnit = 'shoal-docker.socket'
/** The path on which `relayUnit` listens. */
const publicSocket = '/run/docker/plugins/shoal.sock'

/** Dependencies of the plugin. */
export interface DockerPluginInit {
  config: Config
  paths: PeerPaths
  cluster: ClusterPort
  clock: Clock
  log: Log
  loops: Loops
}

/** The Docker volume plugin while it is running. */
export interface DockerPlugin {
  /** Updates its cached list of volumes after a change of the cluster state. */
  refresh(): Promise<unknown>
  findings(): MachineFinding[]
  close(): Promise<unknown>
}

/**
 * Starts the volume plugin for Docker. Returns undefined if the plugin is disabled or its socket
 * cannot be created, for example without root. The socket is accessible only to the daemon's user.
 */
export async function startDockerPlugin(
  init: DockerPluginInit,
  peer: { readonly peerId: number | null },
  apiSocket: string,
): Promise<DockerPlugin | undefined> {
  const { config, paths, cluster, clock, log, loops } = init
  const socket = await chooseSocket(config)
  if (socket === null) return undefined
  const driver = new VolumeDriver({
    api: new ApiClient(apiSocket),
    readState: () => cluster.state(),
    catchUp: () => cluster.tryCatchUp(),
    selfId: () => peer.peerId,
    inspect: inspectVolume,
    recordWarning: (volume, message) =>
      cluster.recordEvent({
        severity: 'warn',
        code: 'docker_option_ignored',
        subject: `volume ${volume}`,
        message,
      }),
    filePath: paths.dockerFile,
    mountDir: resolve(config['docker.mount_dir']),
    defaultSize: config['docker.default_size'],
    clock,
    log,
    loops,
  })
  const app = createPluginServer(driver, log)
  try {
    await listen(app, socket, undefined)
    keepListening(app, socket, undefined, loops)
    // systemd does not notice the loss of a unit's socket, and Docker would create local volumes.
    if (socket === relayedSocket)
      restoreWhenLost(publicSocket, loops, () => run('systemctl', ['restart', relayUnit]))
  } catch (thrown) {
    const { message, why } = toShoalError(thrown)
    const next = 'set docker.socket to another path, or docker.enabled to false'
    // Other users cannot mount volumes, so they do not miss the plugin.
    const level = process.getuid?.() === 0 ? 'warn' : 'info'
    log[level]({ socket, why: why ?? message, next }, 'failed to start the volume plugin')
    await app.close()
    return undefined
  }
  return {
    refresh: () => driver.refresh(),
    findings: () => driver.findings(),
    close: () => app.close(),
  }
}

/**
 * Returns the path on which the plugin listens, or null if it is disabled. It stops a relay that the
 * settings do not want, which would otherwise let the engines wait.
 */
async function chooseSocket(config: Config): Promise<string | null> {
  const wanted = config['docker.enabled'] ? config['docker.socket'] : null
  if (!(await hasRelay())) return wanted
  if (wanted !== null && resolve(wanted).replace(/^\/var\/run\//, '/run/') === publicSocket)
    return relayedSocket
  await run('systemctl', ['stop', '--no-block', relayUnit]).catch(() => undefined)
  return wanted
}

/** Returns whether this daemon is that of shoal.service, and systemd has opened the relay's socket. */
async function hasRelay(): Promise<boolean> {
  if (!process.env.NOTIFY_SOCKET) return false
  const show = (unit: string, property: string) =>
    run('systemctl', ['show', '--value', '--property', property, unit]).catch(() => '')
  const [pid, state] = await Promise.all([
    show('shoal.service', 'MainPID'),
    show(relayUnit, 'ActiveState'),
  ])
  return Number(pid) === process.pid && state.trim() === 'active'
}
