// `shoal daemon run`: settings, signals, the service manager.
import { flushCompileCache } from 'node:module'
import { systemClock } from '../common/clock.ts'
import { type ConfigOverrides, loadConfig } from '../common/config.ts'
import { createLog, type Log } from '../common/log.ts'
import { peerPaths } from '../common/paths.ts'
import { systemRandom } from '../common/random.ts'
import { programVersion } from '../common/version.ts'
import { native } from '../native.ts'
import { isSystemStopping } from '../ublk/unmount.ts'
import { Control } from './control.ts'
import { DataProcess } from './data-process/process.ts'
import { makeGossip } from './gossip/port.ts'
import { gossipListen } from './self.ts'

export interface DaemonOptions {
  dir: string
  configPath: string | null
  overrides: ConfigOverrides
}

export async function runDaemon(options: DaemonOptions): Promise<void> {
  const paths = peerPaths(options.dir)
  const config = loadConfig({
    file: options.configPath ?? paths.config,
    isFileRequired: options.configPath !== null,
    env: process.env,
    flags: options.overrides,
  })
  const log = createLog(config['log.level'])
  const control = new Control({
    config,
    paths,
    clock: systemClock,
    random: systemRandom,
    log,
    process: new DataProcess(paths),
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
    }),
  })
  // Without it nothing can be served: say so now, not in the log of a daemon that seems to run.
  native()
  const ended = untilSignal()
  const forget = control.peer.onChange(() => {
    if (!control.peer.isConnected) return
    forget()
    notify('READY=1', log)
    log.info({ dir: paths.dir }, 'ready')
    // Node would keep it at an orderly end only: a start after a crash is to be fast, too.
    flushCompileCache()
  })
  await control.start()
  const signal = await ended
  log.info({ signal }, 'stopping')
  notify('STOPPING=1', log)
  if (process.env.NOTIFY_SOCKET && (await isSystemStopping())) await control.unmountDevices()
  await control.stop()
  log.info('stopped')
}

function untilSignal(): Promise<NodeJS.Signals> {
  return new Promise(resolve => {
    for (const signal of ['SIGTERM', 'SIGINT'] as const) process.on(signal, () => resolve(signal))
  })
}

/** A service manager that does not listen keeps nobody from serving, or from ending. */
function notify(state: string, log: Log): void {
  const socket = process.env.NOTIFY_SOCKET
  if (!socket) return
  try {
    native().notify(socket, state)
  } catch (thrown) {
    log.warn(
      { socket, why: (thrown as Error).message },
      `the service manager was not told ${state}`,
    )
  }
}
