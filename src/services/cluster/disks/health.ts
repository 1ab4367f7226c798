// The health of the disks, from the cluster state and from what each peer reports about its own.
import type { HealthSource } from '../health-source.ts'
import { cacheFindings } from './cache-findings.ts'
import {
  closedStoreFindings,
  damagedIndexFindings,
  diskFullFindings,
  enlargedDiskFindings,
  nearlyFullFindings,
  outgrownBackupFindings,
  reservationFindings,
  slowDiskFindings,
} from './disk-findings.ts'
import {
  downDiskFindings,
  hungDriveFindings,
  missingDiskFindings,
  removedDriveFindings,
  unreportedDiskFindings,
} from './drive-findings.ts'
import { overloadFindings } from './overload.ts'
import { smartFindings } from './smart-findings.ts'
import { unrepairedBlockFindings } from './unrepaired-blocks.ts'

/** The health check that reports problems of disks and read caches. */
export const diskHealth: HealthSource = context => {
  const { state, self, reports, capacity, nowMs } = context
  const storeStates = reports.storeStates()
  const fullness = reports.byDisk(disk => disk.full)
  const sizes = reports.byDisk(disk => disk.size_bytes)
  const removed = reports.disksWhere(disk => disk.drive_removed)
  const overcommitted = reports.disksWhere(disk => disk.overcommitted)
  const damaged = reports.disksWhere(disk => disk.index_damaged)
  const outgrown = reports.disksWhere(disk => disk.backup_outgrown)
  return [
    ...missingDiskFindings(state),
    ...unreportedDiskFindings(state),
    ...removedDriveFindings(state, removed),
    ...hungDriveFindings(state, storeStates),
    ...downDiskFindings(state, nowMs),
    ...closedStoreFindings(state, storeStates, self),
    ...smartFindings(state, { disks: reports.smart(), nowMs }),
    ...slowDiskFindings(state, reports),
    ...overloadFindings(state, reports.queues()),
    ...diskFullFindings(state, fullness),
    ...reservationFindings(state, overcommitted),
    ...damagedIndexFindings(state, damaged),
    ...outgrownBackupFindings(state, outgrown),
    ...cacheFindings(context),
    ...nearlyFullFindings(state, capacity.disks, fullness),
    ...enlargedDiskFindings(state, sizes),
    ...unrepairedBlockFindings(state),
  ]
}
