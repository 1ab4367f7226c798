// Runs the checks of `shoal doctor`. It collects facts about the machine, the peer and the cluster,
// and passes them to the pure check functions. The daemon calls `runDoctor`; the CLI calls
// `runMachineChecks` if no daemon responds.

import { totalmem } from 'node:os'
import { type ShoalError, toShoalError } from '../../common/errors.ts'
import { layersOf } from '../../common/os/device-stack.ts'
import { exists } from '../../common/os/exists.ts'
import { deletedSocketAdvice, startDaemonCommand } from '../../common/os/start-daemon.ts'
import { statDisk } from '../../common/os/unresponsive.ts'
import { peerPaths } from '../../common/paths.ts'
import type { DataPort } from '../../data/client.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { allServices } from '../../state/exports/services.ts'
import { isRestricted } from '../../state/grants.ts'
import { tryLinks, tryMachine } from './attempts.ts'
import { type Check, finding, ok, sortBySeverity } from './check.ts'
import { clusterChecks } from './cluster-checks.ts'
import { readMachine } from './machine.ts'
import { machineChecks } from './machine-checks.ts'
import { isOnDmCrypt, secretChecks } from './secret-checks.ts'
import { serviceChecks } from './service-checks.ts'
import { signInChecks } from './sign-in-checks.ts'

/** What the checks need from the daemon. */
export interface DoctorInit {
  cluster: ClusterPort
  /** The peer directory. */
  dir: string
  config: { 'data.confine': boolean }
  /** `error` says why the daemon would not start with its settings as they are now. */
  settings: { show: () => Promise<{ error: string | null }> }
  /** Returns this peer's ID, or null if it belongs to no cluster. */
  selfId: () => number | null
  /** `addressWarning` says why other hosts cannot use this peer's fallback addresses. */
  self: { addressWarning?: string | undefined }
  signIn: { findProblems: () => Promise<ShoalError[] | null> }
  versions: () => { control: string; data: string | null }
  status: () => Promise<{ health: Check['result'] }>
}

/**
 * Runs all checks and returns the results, most severe first.
 * @throws ShoalError if the data process cannot supply the cluster state.
 */
export async function runDoctor(init: DoctorInit): Promise<Check[]> {
  const machine = await readMachine(init.dir)
  const checks = machineChecks(machine, await tryMachine(init.dir), init.config['data.confine'])
  const warning = init.self.addressWarning
  if (warning) checks.push(finding('warn', 'network', warning, 'see net.listen in shoal.toml(5)'))
  const { error } = await init.settings.show()
  if (error !== null) {
    const message = `the daemon would not start again: ${error}`
    checks.push(finding('error', 'settings', message, 'correct the file; see shoal.toml(5)'))
  }
  const dataFailure = await tryDataProcess(init.cluster.data)
  if (dataFailure) return sortBySeverity([...checks, dataFailure])
  checks.push(checkVersions(init))
  const self = init.selfId()
  if (self === null) {
    const next = 'shoal cluster init, or shoal cluster join'
    checks.push(finding('note', 'cluster', 'this peer is not a member of a cluster', next))
    return sortBySeverity(checks)
  }
  return sortBySeverity([...checks, ...(await runClusterChecks(init, self))])
}

/**
 * Checks only the machine, and reports the missing daemon as an error. `dir` is the peer directory.
 */
export async function runMachineChecks(dir: string): Promise<Check[]> {
  const { apiSocket } = peerPaths(dir)
  const wait = (await exists(apiSocket)) ? null : deletedSocketAdvice(apiSocket)
  const next = wait ?? `start it: ${startDaemonCommand()}`
  const daemon = finding('error', 'daemon', 'no daemon is responding', next)
  return sortBySeverity([daemon, ...machineChecks(await readMachine(dir), await tryMachine(dir))])
}

/** Returns a finding if the data process does not respond. Its last log line is often the cause. */
async function tryDataProcess(data: DataPort): Promise<Check | undefined> {
  try {
    await data.request('device.list', {})
    return undefined
  } catch (thrown) {
    const { message, why, next } = toShoalError(thrown)
    const text = why === null ? message : `${message}: ${why}`
    return finding(
      'error',
      'data process',
      text,
      next ?? 'check log/data.log in the peer directory',
    )
  }
}

async function runClusterChecks(init: DoctorInit, self: number): Promise<Check[]> {
  const [state, data, disks, status, failedLinks, narrowPaths] = await Promise.all([
    init.cluster.state(),
    init.cluster.data.request('status.get', {}),
    init.cluster.data.request('disk.list', {}),
    init.status(),
    init.cluster.state().then(tryLinks),
    init.cluster.data.request('net.check_mtu', {}),
  ])
  if (isRestricted(state, self)) return [checkHealth(status)]
  const files = new Map<number, number>()
  const exposedFiles: string[] = []
  // The status reports a disk that hangs.
  const responsive = disks.filter(disk => disk.state !== 'stalled')
  for (const disk of responsive) {
    const file = await statDisk(disk.path).catch(() => undefined)
    if (!file?.isFile()) continue
    files.set(disk.disk_id, file.dev)
    if ((file.mode & 0o077) !== 0) exposedFiles.push(disk.path)
  }
  const facts = {
    state,
    self,
    files,
    exposedFiles,
    failedLinks,
    narrowPaths,
    layers: (await Promise.all(responsive.map(disk => layersOf(disk.path)))).flat(),
    memoryBytes: data.budget.bytes ?? 0,
    memoryWantedBytes: data.budget.wanted_bytes ?? 0,
    machineBytes: totalmem(),
    stores: disks.map(disk => disk.stats),
  }
  const dir = { path: init.dir, isEncrypted: await isOnDmCrypt(init.dir) }
  return [
    checkHealth(status),
    ...clusterChecks(facts),
    ...secretChecks(state, self, dir),
    ...signInChecks(await init.signIn.findProblems()),
    ...(await serviceChecks(allServices(state), self)),
  ]
}

function checkVersions({ versions }: DoctorInit): Check {
  const { control, data } = versions()
  if (data === control) return ok('version', control)
  const message = `the control process runs ${control}, but the data process ${data === null ? 'is not responding' : `runs ${data}`}`
  return finding('warn', 'version', message, 'restart the daemon on each peer in turn')
}

function checkHealth({ health }: { health: Check['result'] }): Check {
  if (health === 'ok') return ok('cluster', 'healthy')
  return finding(health, 'cluster', 'the cluster is not healthy', 'shoal status')
}
