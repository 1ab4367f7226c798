// The interface through which each feature reports its own health (docs/internals/health.md). A feature
// exports a `HealthSource` from its folder, and src/daemon/health-sources.ts lists them.
import type { Finding } from '../../common/finding.ts'
import type { TimeReport } from '../../data/protocol.ts'
import type { ClusterState } from '../../data/state.ts'
import type { TaskView } from '../tasks/task-view.ts'
import type { capacityView } from './capacity/capacity-view.ts'
import type { Liveness } from './liveness.ts'
import type { PeerReports } from './peer-reports.ts'
import type { PresenceOf } from './views.ts'

/** What every peer knows, including a restricted client. */
export interface LocalContext {
  state: ClusterState
  /** ID of the local peer. */
  self: number | null
  reports: PeerReports
  presenceOf: PresenceOf
}

/** What a member knows when it computes the status. */
export interface HealthContext extends LocalContext, Liveness {
  /** The cluster time, in ms since the Unix epoch. */
  nowMs: number
  /** The leader's comparison of the clocks. */
  time: TimeReport | undefined
  capacity: ReturnType<typeof capacityView>
  /** The cluster-wide rebuild, rebalance and drain tasks. */
  movement: readonly TaskView[]
}

/**
 * A health check: a function that returns the present findings about one feature. It performs no
 * I/O, and changes nothing.
 */
export type HealthSource<Context = HealthContext> = (context: Context) => Finding[]

/** Health checks, keyed by the name of their subject as in "check the health of the backups". */
export type HealthSources<Context = HealthContext> = Record<string, HealthSource<Context>>
