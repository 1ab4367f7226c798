// Starts, finds and stops the control and data processes of one demo peer. Processes are identified
// by pid and start time, so a reused pid is never signalled.
import { spawn } from 'node:child_process'
import { closeSync, existsSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ApiClient } from '../../api/client.ts'
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import {
  isAlive,
  type ProcessIdentity,
  readPidFile,
  signalProcess,
  writePidFile,
} from '../../common/os/process-identity.ts'
import { peerPaths } from '../../common/paths.ts'
import { packageRoot } from '../../common/version.ts'
import { type DemoPeer, peerSettings } from './plan.ts'

/** How long a peer may take to become ready, unless the caller sets a timeout. */
export const defaultReadyMs = 20_000
const stopMs = 6_000
const pollMs = 20
/**
 * The interval at which a starting peer is polled. Each refused request takes a millisecond or two
 * from the peers that are starting.
 */
const readyPollMs = 100

/** The processes of a peer; undefined if not running. */
export interface PeerProcesses {
  control: ProcessIdentity | undefined
  data: ProcessIdentity | undefined
}

/** Finds the running processes of a peer through their pid files. */
export function findProcesses(peer: DemoPeer): PeerProcesses {
  const paths = peerPaths(peer.dir)
  // The control process writes its own pid file late in start-up and removes it early in shutdown,
  // so fall back to the file written when it was spawned.
  const control = readPidFile(paths.controlPid) ?? readPidFile(spawnedPid(peer))
  return { control, data: readPidFile(paths.dataPid) }
}

/** Returns an API client for a peer. `timeoutMs` limits every call. */
export function apiOf(peer: DemoPeer, timeoutMs?: number): ApiClient {
  return new ApiClient(peerPaths(peer.dir).apiSocket, timeoutMs)
}

/**
 * Starts a peer unless it is running, and waits until it is ready. Returns true if it was started.
 * @throws ShoalError `unreachable` if it exits or is not ready within `readyMs`.
 */
export async function startPeer(peer: DemoPeer, readyMs = defaultReadyMs): Promise<boolean> {
  const isRunning = findProcesses(peer).control !== undefined
  if (!isRunning) await spawnControl(peer)
  const paths = peerPaths(peer.dir)
  const isReady = await poll(readyMs, readyPollMs, async () => {
    if (!findProcesses(peer).control) return false
    return (await probeReady(peer)) ? true : undefined
  })
  if (isReady) return !isRunning
  const logged = lastLine(paths.controlLog) ?? lastLine(paths.dataLog) ?? 'its logs are empty'
  const late = `it is running, but was not ready within ${readyMs / 1000} s; last logged: ${logged}`
  throw new ShoalError('unreachable', `peer ${peer.name} did not start`, {
    why: isReady === false ? logged : late,
    next: `see ${paths.controlLog} and ${paths.dataLog}`,
  })
}

const spawnedPid = (peer: DemoPeer) => join(peer.dir, 'run/spawned.pid')

async function spawnControl(peer: DemoPeer): Promise<void> {
  const paths = peerPaths(peer.dir)
  await makeDir(paths.run)
  await makeDir(paths.logDir)
  if (!existsSync(paths.config)) writeFileSync(paths.config, peerSettings(peer))
  const log = openSync(paths.controlLog, 'a')
  const argv = [
    ...process.execArgv,
    join(packageRoot, 'bin/run.cjs'),
    'daemon',
    'run',
    '--dir',
    peer.dir,
  ]
  const child = spawn(process.execPath, argv, {
    detached: true,
    stdio: ['ignore', log, log],
    cwd: peer.dir,
  })
  closeSync(log)
  child.unref()
  if (child.pid !== undefined) writePidFile(spawnedPid(peer), child.pid)
}

async function probeReady(peer: DemoPeer): Promise<boolean> {
  return apiOf(peer)
    .text('/readyz')
    .then(
      () => true,
      () => false,
    )
}

/** Stops a peer with SIGTERM, and with SIGKILL if it does not exit in time. */
export async function stopPeer(peer: DemoPeer): Promise<void> {
  const { control, data } = findProcesses(peer)
  const isSignalled = control ? signalProcess(control, 'SIGTERM') : false
  if (!isSignalled && data) signalProcess(data, 'SIGTERM')
  await awaitExit([control, data], stopMs)
  // Use the identities found earlier, because a process may outlive its pid file.
  await killProcess(control)
  await killProcess(data)
  await killPeer(peer)
}

/** Kills both processes of a peer with SIGKILL, to simulate a power failure. */
export async function killPeer(peer: DemoPeer): Promise<void> {
  // Kill the control process first, or it would restart the data process.
  await killProcess(findProcesses(peer).control)
  await killProcess(findProcesses(peer).data)
  rmSync(spawnedPid(peer), { force: true })
}

async function killProcess(found: ProcessIdentity | undefined): Promise<void> {
  if (!found) return
  signalProcess(found, 'SIGKILL')
  await awaitExit([found], stopMs)
}

async function awaitExit(
  processes: (ProcessIdentity | undefined)[],
  timeoutMs: number,
): Promise<void> {
  await poll(timeoutMs, pollMs, () =>
    processes.some(one => one !== undefined && isAlive(one)) ? undefined : true,
  )
}

/** Returns the last line of a log. If that is the advice of an error, it returns the line with the cause. */
function lastLine(path: string): string | null {
  try {
    const lines = readFileSync(path, 'utf8').trimEnd().split('\n')
    return lines.findLast(line => !line.startsWith('next:'))?.replace(/^why: +/, '') || null
  } catch {
    return null
  }
}
