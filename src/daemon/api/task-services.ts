// Constructs the services that start and show tasks, and collects the kinds of tasks.

import type { Services } from '../../api/services.ts'
import { systemRandom } from '../../common/random.ts'
import type { Caller } from '../../common/roles.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { RemovalContext } from '../../services/cluster/projects/removal-task.ts'
import { ProjectRemovals } from '../../services/cluster/projects/removals.ts'
import { DiskReplacements } from '../../services/cluster/replacement/disk-replacements.ts'
import { diskReplacementTask } from '../../services/cluster/replacement/disk-task.ts'
import { peerReplacementTask } from '../../services/cluster/replacement/peer-task.ts'
import { layerTasks } from '../../services/cluster/tasks/layer-tasks.ts'
import type { Movement } from '../../services/cluster/tasks/movement.ts'
import { resyncTasks } from '../../services/cluster/tasks/resync-task.ts'
import { scrubTasks } from '../../services/cluster/tasks/scrub-tasks.ts'
import { TaskControl } from '../../services/cluster/tasks/task-control.ts'
import { Secrets } from '../../services/credentials/secrets.ts'
import {
  checkTargets,
  deleteProjectBackups,
} from '../../services/protection/backups/project-backups.ts'
import { restoreTask } from '../../services/protection/backups/restoring/restore-task.ts'
import { backupTask } from '../../services/protection/backups/writing/backup-task.ts'
import type { ProtectionTasks } from '../../services/protection/tasks.ts'
import { RecordedTasks } from '../../services/tasks/recorded-tasks.ts'
import { definedKinds, type TaskKind } from '../../services/tasks/task-kind.ts'
import { type TaskView, taskView } from '../../services/tasks/task-view.ts'
import { Imports } from '../../services/volume/imports/imports.ts'
import { Workspaces } from '../../services/volume/imports/workspaces.ts'
import { ClusterFileService } from '../cluster-files/cluster-files.ts'
import { readDiskReports, readObservations } from '../own-report.ts'
import type { PeerState } from '../peer-state.ts'
import type { ServicesInit } from './services.ts'

/** The services that the steps of tasks call. */
type Parts = Pick<
  Services,
  | 'disks'
  | 'placement'
  | 'volumes'
  | 'transfers'
  | 'sites'
  | 'replacements'
  | 'movement'
  | 'peerTrials'
  | 'projects'
  | 'recycleBin'
  | 'exports'
  | 'releases'
  | 'iscsi'
  | 'nvme'
  | 'shares'
>

/** Creates the services of tasks. It performs no I/O. */
export function taskServices(init: ServicesInit, parts: Parts) {
  const { disks, placement, volumes, transfers, sites } = parts
  const { cluster, clock, paths, peer } = init
  const selfId = () => peer.peerId
  const seen = () => readObservations(init)
  const forDisks = { cluster, seen, selfId, disks, examined: new Set<string>() }
  const forImports = {
    cluster,
    clock,
    random: systemRandom,
    sessions: transfers.sessions,
    volumes,
    workspaces: new Workspaces(paths.importDir),
    socketPath: paths.nbdSocket,
  }
  const clusterFiles = new ClusterFileService(cluster, new Secrets(cluster, paths), selfId)
  const imports = new Imports(forImports, selfId)
  const projectRemovals = new ProjectRemovals(removalContext(cluster, parts), selfId)
  // The kinds that are listed here share state with the service that starts them.
  const kinds = [
    ...definedKinds(),
    clusterFiles.taskKind,
    diskReplacementTask(forDisks),
    peerReplacementTask(parts.replacements),
    imports.kind,
    parts.peerTrials.kind,
    backupTask(init, (state, tasks) => sites.writer.jobs(state, tasks)),
    restoreTask({
      cluster,
      start: wanted => sites.restores.start(wanted),
      jobs: (state, restores) => sites.restorer.jobs(state, restores),
    }),
    sites.targetRestores.kind,
    sites.verifier.tasks.kind,
    sites.clusterRestores.kind,
    projectRemovals.kind,
  ] as unknown as TaskKind[]
  const recorded = new RecordedTasks(cluster, kinds, selfId)
  const controlled = { ...parts, protection: sites.tasks, recorded }
  const list = () => allTasks(cluster, peer, controlled)
  const runningScrubs = async () => (await readDiskReports(cluster, peer)).scrubs()
  return {
    tasks: list,
    taskControl: new TaskControl(cluster, { ...controlled, list, runningScrubs }),
    diskReplacements: new DiskReplacements(forDisks, placement),
    imports,
    clusterFiles,
    projectRemovals,
    recordedTasks: recorded,
  }
}

/** The caller in whose name the daemon itself sends a request to another peer. */
export const daemon: Caller = {
  token: null,
  tokenHash: null,
  ancestor: null,
  user: 'daemon',
  role: 'admin',
  prefix: null,
  via: null,
}

function removalContext(cluster: ClusterPort, parts: Parts): RemovalContext {
  const { projects, recycleBin, exports, releases, iscsi, nvme, shares, sites } = parts
  const neverAsked = () => Promise.reject(new Error('a forced deletion asks for no sessions'))
  return {
    cluster,
    projects,
    recycleBin,
    deleteService: (volume, kind) =>
      (kind === 'share' ? shares : nvme).delete(volume, true, neverAsked),
    deleteTarget: id => exports.delete(id, true),
    release: (volume, peer, signal) =>
      releases.release(volume, { peer, force: true }, daemon, signal),
    cancelJobs: volume => sites.backups.cancel(volume),
    deleteHost: name => iscsi.deleteHost(name),
    checkTargets: async () => checkTargets(await cluster.state(), sites.targets),
    deleteBackups: (...args) =>
      deleteProjectBackups({ cluster, targets: sites.targets, backups: sites.stored }, ...args),
  }
}

/** Returns all tasks, or only the local ones if the cluster state is unavailable. */
async function allTasks(
  cluster: ClusterPort,
  peer: PeerState,
  {
    movement,
    protection,
    recorded,
  }: { movement: Movement; protection: ProtectionTasks; recorded: RecordedTasks },
): Promise<TaskView[]> {
  const own = peer.tasks.list().map(taskView)
  if (peer.peerId === null) return own
  const [moving, data, scrubs, state, copies] = await Promise.all([
    movement.tasks().catch(() => []),
    cluster.data.request('status.get', { elsewhere: true }).catch(() => ({ joins: [] })),
    allScrubTasks(cluster, peer).catch(() => []),
    cluster.state().catch(() => undefined),
    protection.list().catch(() => []),
  ])
  const resyncs = state ? resyncTasks(state, data) : []
  const ofVolumes = state ? [...layerTasks(state), ...recorded.listIn(state)] : []
  return [...moving, ...resyncs, ...own, ...scrubs, ...ofVolumes, ...copies]
}

async function allScrubTasks(cluster: ClusterPort, peer: PeerState): Promise<TaskView[]> {
  const [state, reports] = await Promise.all([cluster.state(), readDiskReports(cluster, peer)])
  return scrubTasks(state, reports.scrubs())
}
