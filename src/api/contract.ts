// Collects all routes and derives their request and reply types. Clients import only the types, so
// the CLI never loads the schemas.

import type { EndpointName } from './endpoints.ts'
import type { ContractOf } from './route.ts'
import { accessRoutes } from './routes/access.ts'
import { alertRoutes } from './routes/alerts.ts'
import { authorityRoutes } from './routes/authority.ts'
import { backupExportRoutes } from './routes/backup-exports.ts'
import { backupTargetRoutes } from './routes/backup-targets.ts'
import { backupRoutes } from './routes/backups.ts'
import { benchRoutes } from './routes/bench.ts'
import { cacheRoutes } from './routes/cache.ts'
import { capacityRoutes } from './routes/capacity.ts'
import { clientRoutes } from './routes/clients.ts'
import { clusterRoutes } from './routes/cluster.ts'
import { clusterFileRoutes } from './routes/cluster-file.ts'
import { clusterRestoreRoutes } from './routes/cluster-restore.ts'
import { comparisonRoutes } from './routes/comparisons.ts'
import { compressionRoutes } from './routes/compression.ts'
import { configRoutes } from './routes/config.ts'
import { deviceRoutes } from './routes/devices.ts'
import { diskRoutes } from './routes/disks.ts'
import { doctorRoutes } from './routes/doctor.ts'
import { historyRoutes } from './routes/history.ts'
import { identityRoutes } from './routes/identities.ts'
import { importRoutes } from './routes/imports.ts'
import { iscsiRoutes } from './routes/iscsi.ts'
import { keyRoutes } from './routes/keys.ts'
import { mirrorRoutes } from './routes/mirrors.ts'
import { nbdRoutes } from './routes/nbd.ts'
import { networkRoutes } from './routes/networks.ts'
import { placementRoutes } from './routes/placement.ts'
import { policyRoutes } from './routes/policies.ts'
import { projectRoutes } from './routes/projects.ts'
import { qualifyRoutes } from './routes/qualify.ts'
import { recycleBinRoutes } from './routes/recycle-bin.ts'
import { replicaRoutes } from './routes/replicas.ts'
import { restoreRoutes } from './routes/restores.ts'
import { scheduleRoutes } from './routes/schedules.ts'
import { scrubRoutes } from './routes/scrubs.ts'
import { shareRoutes } from './routes/shares.ts'
import { signInRoutes } from './routes/sign-in.ts'
import { singleObjectRoutes } from './routes/single-objects.ts'
import { snapshotRoutes } from './routes/snapshots.ts'
import { statsRoutes } from './routes/stats.ts'
import { statusRoutes } from './routes/status.ts'
import { taskRoutes } from './routes/tasks.ts'
import { tieBreakerRoutes } from './routes/tie-breaker.ts'
import { timeRoutes } from './routes/time.ts'
import { transferRoutes } from './routes/transfers.ts'
import { trendRoutes } from './routes/trends.ts'
import { volumeSummaryRoutes } from './routes/volume-summaries.ts'
import { volumeRoutes } from './routes/volumes.ts'

/** The route of every endpoint, by endpoint name. */
export const routes = {
  ...clusterRoutes,
  ...diskRoutes,
  ...policyRoutes,
  ...projectRoutes,
  ...placementRoutes,
  ...scrubRoutes,
  ...volumeRoutes,
  ...recycleBinRoutes,
  ...keyRoutes,
  ...compressionRoutes,
  ...cacheRoutes,
  ...snapshotRoutes,
  ...transferRoutes,
  ...importRoutes,
  ...mirrorRoutes,
  ...replicaRoutes,
  ...backupTargetRoutes,
  ...backupRoutes,
  ...restoreRoutes,
  ...backupExportRoutes,
  ...clusterRestoreRoutes,
  ...scheduleRoutes,
  ...clusterFileRoutes,
  ...identityRoutes,
  ...comparisonRoutes,
  ...benchRoutes,
  ...qualifyRoutes,
  ...deviceRoutes,
  ...clientRoutes,
  ...nbdRoutes,
  ...iscsiRoutes,
  ...shareRoutes,
  ...statusRoutes,
  ...configRoutes,
  ...statsRoutes,
  ...trendRoutes,
  ...alertRoutes,
  ...volumeSummaryRoutes,
  ...capacityRoutes,
  ...doctorRoutes,
  ...taskRoutes,
  ...timeRoutes,
  ...networkRoutes,
  ...tieBreakerRoutes,
  ...accessRoutes,
  ...authorityRoutes,
  ...signInRoutes,
  ...historyRoutes,
  ...singleObjectRoutes,
} satisfies Record<EndpointName, unknown>

/** The `params`, `query`, `body` and `reply` types of each endpoint. */
export type Contract = ContractOf<typeof routes>
/** The type of the request body of endpoint `K`. */
export type Body<K extends EndpointName> = Contract[K]['body']
/** The reply type of endpoint `K`. */
export type Reply<K extends EndpointName> = Contract[K]['reply']
