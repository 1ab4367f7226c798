// Starts the loops that keep the cluster state in order. They use only that state and the data process, so
// the simulator and the test of serial outcomes start them as `Control` does.

import type { Services } from '../api/services.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { Random } from '../common/random.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { watchDiskErrors } from '../disk/error-totals.ts'
import { DiskWiper } from '../disk/wiper.ts'
import { CloneExpiry } from '../services/branches/clone-expiry.ts'
import { ResetRunner } from '../services/branches/reset-runner.ts'
import { AlertDispatcher } from '../services/monitoring/alerts/dispatcher.ts'
import { TaskRunner } from '../services/tasks/task-runner.ts'
import { nextJoinCountStep } from '../state/documents/join-counts.ts'
import { watchClients } from './client-watch.ts'
import { watchHosts } from './host-watch.ts'
import { watchLowSpace } from './low-space.ts'
import { readDiskReports } from './own-report.ts'
import type { PeerState } from './peer-state.ts'
import { BinExpiry } from './reconcile/bin-expiry.ts'
import { ConversionStarter } from './reconcile/conversion-starter.ts'
import { ReconcileLoop } from './reconcile/loop.ts'
import { SnapshotExpiry } from './reconcile/snapshot-expiry.ts'
import { tableLimits } from './reconcile/tables.ts'
import { TimeCorrection } from './reconcile/time-correction.ts'
import { startRecordUpgrade } from './record-upgrade.ts'
import { startRecoveryRecord } from './recovery-record.ts'

/** Dependencies of the loops. */
export interface ClusterLoopsInit {
  cluster: ClusterPort
  services: Services
  peer: PeerState
  config: Config
  clock: Clock
  random: Random
  log: Log
  loops: Loops
}

/** Starts the loops that place the data, run the jobs and the tasks, and end what has expired. */
export function startClusterLoops(init: ClusterLoopsInit): void {
  const { cluster, services, peer, config, clock, log, loops } = init
  new ReconcileLoop(cluster, {
    clock,
    log,
    loops,
    limits: {
      ...tableLimits,
      joinsMax: config['reconcile.joins_max'],
      backoffMsMax: config['reconcile.resync_backoff_max'],
    },
    intervalMs: config['reconcile.interval'],
    spaces: async () => (await readDiskReports(cluster, peer)).spaces(),
    queues: async () => (await readDiskReports(cluster, peer)).queues(),
    storeStates: async () => (await readDiskReports(cluster, peer)).storeStates(),
  })
  new SnapshotExpiry(cluster, { clock, log, loops })
  new BinExpiry(cluster, { loops, log, history: services.history })
  new CloneExpiry(cluster, { clock, loops })
  new ResetRunner(cluster, { clock, loops, selfId: () => peer.peerId })
  new TimeCorrection(cluster, { clock, loops })
  startRecoveryRecord(loops, cluster)
  new ConversionStarter(cluster, loops)
  startRecordUpgrade(loops, cluster)
  loops.reconcile(cluster, {
    task: 'reopen the join tokens',
    on: 'leader',
    decide: nextJoinCountStep,
  })
  services.sites.start(loops)
  new TaskRunner({
    ...init,
    selfId: () => peer.peerId,
    kinds: services.recordedTasks.kinds,
    recurringJobs: state => services.sites.recurringJobs(state),
  })
}

/** Starts the loops that measure and record, send the alerts, and pass secrets on. */
export function startWatchLoops(init: ClusterLoopsInit): void {
  const { cluster, services, peer, config, loops } = init
  new AlertDispatcher({
    ...init,
    settleMs: config['alert.settle_time'],
    selfId: () => peer.peerId,
    presenceOf: id => peer.presenceOf(id),
    reasons: async () => (await services.status()).reasons,
    summary: async () => (await services.status()).summary,
    deliver: services.alertUrls.deliver,
  }).start()
  new DiskWiper(cluster, () => peer.peerId).start(loops)
  services.scrubSchedule.start(loops)
  services.spaceWatch.start(loops)
  services.freezer.start(loops)
  services.projectMeter.start(loops)
  services.replacements.start(loops)
  services.signIn.start(loops)
  services.alertUrls.start(loops)
  services.tokens.uses.start(loops)
  watchDiskErrors(loops, cluster)
  watchHosts(loops, cluster, peer)
  watchLowSpace(loops, cluster, peer)
  watchClients(loops, cluster, peer, services.handovers)
}
