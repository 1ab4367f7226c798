// The loops that act on the whole cluster while this peer is the leader. They use only the cluster state
// and the data process. `Control` runs them, and so does the control plane's simulator.
import type { Services } from '../api/services.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import type { Log } from '../common/log.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { readDiskReports } from './own-report.ts'
import type { PeerState } from './peer-state.ts'
import { BinExpiry } from './reconcile/bin-expiry.ts'
import { ConversionStarter } from './reconcile/conversion-starter.ts'
import { createJoinTokenRenewal } from './reconcile/join-token-renewal.ts'
import { ReconcileLoop } from './reconcile/loop.ts'
import { SnapshotExpiry } from './reconcile/snapshot-expiry.ts'
import { tableLimits } from './reconcile/tables.ts'
import { TimeCorrection } from './reconcile/time-correction.ts'
import { createRecordUpgrade } from './record-upgrade.ts'
import { createRecoveryRecord } from './recovery-record.ts'

/** Dependencies of `LeaderLoops`. */
export interface LeaderLoopsInit {
  cluster: ClusterPort
  services: Services
  peer: PeerState
  config: Config
  clock: Clock
  log: Log
  loops: Loops
}

/** The recurring tasks that only the leader runs. None runs before the first `wake`. */
export class LeaderLoops {
  readonly #all: Pick<Loop, 'wake' | 'stop'>[]

  constructor({ cluster, services, peer, config, clock, log, loops }: LeaderLoopsInit) {
    const reconciler = new ReconcileLoop(cluster, {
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
    this.#all = [
      reconciler,
      new SnapshotExpiry(cluster, { clock, log, loops }),
      new BinExpiry(cluster, { loops, log, history: services.history }),
      new TimeCorrection(cluster, { clock, loops }),
      createRecoveryRecord(cluster, loops),
      new ConversionStarter(cluster, loops),
      createRecordUpgrade(cluster, loops),
      createJoinTokenRenewal(cluster, loops),
    ]
  }

  /**
   * Runs all of the leader's loops soon. Call it after every change of the cluster state or of the
   * sessions.
   */
  wake(): void {
    for (const loop of this.#all) loop.wake()
  }

  stop(): void {
    for (const loop of this.#all) loop.stop()
  }
}
