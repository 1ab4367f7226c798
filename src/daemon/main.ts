// Entry point of `shoal daemon run`. It loads the configuration, runs `Control` until a signal
// arrives, and reports readiness and shutdown to systemd.

import { flushCompileCache } from 'node:module'
import { systemClock } from '../common/clock.ts'
import { type ConfigOverrides, configFiles, loadConfig } from '../common/config.ts'
import { ConfigReport } from '../common/config-report.ts'
import { createLog, type Log } from '../common/log.ts'
import { Loops } from '../common/loop.ts'
import { peerPaths } from '../common/paths.ts'
import { systemRandom } from '../common/random.ts'
import { programVersion } from '../common/version.ts'
import { native } from '../native.ts'
import { isSystemStopping } from '../ublk/unmount.ts'
import { Control } from './control.ts'
import { DataProcess } from './data-process/process.ts'
import { refuseOldLevel } from './directory/old-level.ts'
import { makeGossip } from './gossip/port.ts'
import { hostDefaults, resolveListenAddresses } from './listen-addresses.ts'
import { LogOutput } from './log-output.ts'
import { startLogRotation } from './log-rotation.ts'
import { unprotectChildren } from './oom-score.ts'
import { gossipListen, ownHosts } from './self.ts'

/**
 * The exit status with which the daemon asks to be restarted after an upgrade: `EX_TEMPFAIL` of
 * sysexits(3). The data process continues, as after a crash of this one.
 */
const exitOutdated = 75
/**
 * The exit status of the daemon after `shoal cluster stop`. The systemd unit treats it as a
 * success, and does not restart the daemon.
 */
const exitClusterStopped = 99
/**
 * The interval at which free memory is returned to the system. Parsing and compiling leave
 * megabytes of free memory in the middle of the C library's heap.
 */
const trimIntervalMs = 20_000

/** Command-line options of the daemon. A null `configPath` selects the default files. */
export interface DaemonOptions {
  dir: string
  configPath: string | null
  overrides: ConfigOverrides
}

/**
 * Runs the control process until SIGTERM, SIGINT or `shoal cluster stop`, then
 * shuts the peer down cleanly.
 * @throws ShoalError if the configuration is invalid, the peer is too old or startup fails; see `Control.start`.
 */
export async function runDaemon(options: DaemonOptions): Promise<void> {
  unprotectChildren()
  const paths = peerPaths(options.dir)
  const hosts = ownHosts()
  const sources = {
    defaults: hostDefaults(hosts),
    ...configFiles(options.dir, options.configPath),
    env: process.env,
    flags: options.overrides,
  }
  const settings = new ConfigReport(sources)
  const config = await resolveListenAddresses(loadConfig(sources), hosts)
  const output = new LogOutput(1)
  process.once('exit', () => output.flushSync())
  const log = createLog(config['log.level'], output)
  const loops = new Loops(systemClock, log)
  const dataProcess = new DataProcess(paths, config['log.level'], config['data.confine'])
  // The files of a running data process may lag behind its state.
  if (!dataProcess.isAlive()) refuseOldLevel(paths.dir)
  const stopped = Promise.withResolvers<'cluster'>()
  const control = new Control({
    stopDaemon: () => stopped.resolve('cluster'),
    config,
    settings,
    paths,
    clock: systemClock,
    random: systemRandom,
    log,
    loops,
    onOutdated: () => process.exit(exitOutdated),
    process: dataProcess,
    gossip: makeGossip(config['gossip.enabled'], {
      identityPath: paths.identity,
      listen: gossipListen(config),
      version: programVersion(),
      times: {
        digestMs: config['gossip.digest_interval'],
        syncMs: config['gossip.sync_interval'],
        downAfterMs: config['gossip.down_after'],
      },
      clock: systemClock,
      random: systemRandom,
      log,
      loops,
    }),
  })
  // Load the addon now, so that a missing one fails the start instead of only showing in the log.
  native()
  const ended = Promise.race([untilSignal(), stopped.promise])
  const unsubscribe = control.peer.onChange(() => {
    if (!control.peer.isConnected) return
    unsubscribe()
    notify('READY=1', log)
    log.info({ dir: paths.dir }, 'ready')
    // Node writes the cache only on a clean exit, but a restart after a crash should be fast too.
    flushCompileCache()
  })
  await control.start()
  // The start has locked the directory, so no other daemon rotates these files.
  const limits = { bytes: config['log.max_size'], keep: config['log.keep'] }
  startLogRotation(paths.dataLog, () => dataProcess.pid, limits, loops)
  startLogRotation(paths.controlLog, () => process.pid, limits, loops)
  loops.watch()
  loops.repeat('release free memory', trimIntervalMs, () => native().trimHeap())
  await stop(control, await ended, log)
}

async function stop(control: Control, cause: NodeJS.Signals | 'cluster', log: Log): Promise<void> {
  log.info({ signal: cause }, 'stopping')
  notify('STOPPING=1', log)
  const isUnit = Boolean(process.env.NOTIFY_SOCKET)
  if (cause === 'cluster') await control.stop('cluster')
  else await control.stop(isUnit && (await isSystemStopping()) ? 'system' : 'daemon')
  log.info('stopped')
  if (isUnit && cause === 'cluster') process.exitCode = exitClusterStopped
}

function untilSignal(): Promise<NodeJS.Signals> {
  return new Promise(resolve => {
    for (const signal of ['SIGTERM', 'SIGINT'] as const) process.on(signal, () => resolve(signal))
  })
}

/** Sends an sd_notify message. A failure is only logged; it must not block startup or shutdown. */
function notify(state: string, log: Log): void {
  const socket = process.env.NOTIFY_SOCKET
  if (!socket) return
  try {
    native().notify(socket, state)
  } catch (thrown) {
    log.warn(
      { socket, why: (thrown as Error).message },
      `failed to send ${state} to the service manager`,
    )
  }
}
