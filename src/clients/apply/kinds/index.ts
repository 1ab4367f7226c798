// The table of the kinds of objects in a cluster file. A new kind needs one line here.

import type { Kind } from '../kind.ts'
import { alertTargets } from './alert-targets.ts'
import { backupTargets } from './backup-targets.ts'
import { iscsiExports, nbdExports, nvmeExports } from './exports.ts'
import { hosts } from './hosts.ts'
import { namedSchedules } from './named-schedules.ts'
import { policies } from './policies.ts'
import { projects } from './projects.ts'
import { backupSchedules, snapshotSchedules } from './schedules.ts'
import { volumes } from './volumes.ts'

/** Each kind comes after those that it refers to. */
export const kinds: readonly Kind[] = [
  alertTargets,
  policies,
  projects,
  hosts,
  backupTargets,
  volumes,
  snapshotSchedules,
  backupSchedules,
  namedSchedules,
  nbdExports,
  iscsiExports,
  nvmeExports,
]
