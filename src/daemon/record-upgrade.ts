// Converts the records of earlier releases, once, after the cluster level has been raised
// (docs/internals/formats.md). It runs on the leader. Each pass derives its batch from the cluster state
// alone, so any leader can continue.

import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { Command } from '../data/command.ts'
import { Collection, writeCommands, writesPerCommandMax } from '../data/documents.ts'
import { hasLevel, hasOldRecords, unfinishedUpgrade, upgrades } from '../data/level.ts'
import type { ClusterState } from '../data/state.ts'
import { convertBackupQueue } from '../services/protection/backups/writing/old-queue.ts'
import { keepActivations } from '../state/documents/activations.ts'
import { keepsDeleted, projects } from '../state/documents/projects.ts'
import { settleRecoveries } from '../state/documents/recovered-access.ts'
import { wipeEarlierBlocks } from '../state/documents/wipes.ts'
import { renewHolds } from '../state/exports/held-names.ts'
import { convertShares } from '../state/exports/old-shares.ts'
import { closeSchedules } from '../state/schedules/tenant-volumes.ts'
import { convertSchedules } from '../state/schedules/upgrade.ts'

/**
 * Returns one batch of commands that convert some old records of one kind, or none once all are converted.
 * A step must recognize a converted record, because it is called until it returns nothing.
 */
type UpgradeStep = (state: ClusterState) => Command[]

/**
 * The steps that convert old records, by the level whose records they write. Each starts when those before
 * it have nothing left to do. The steps of a level that the cluster already had must not run again: some
 * give every existing object an old default, which would then also reach the objects created since.
 */
const upgradeSteps = new Map<number, readonly UpgradeStep[]>([
  [
    5,
    [
      completeProjects,
      convertSchedules,
      convertBackupQueue,
      convertShares,
      renewHolds,
      keepActivations,
      wipeEarlierBlocks,
      closeSchedules,
      settleRecoveries,
      deleteGuards,
    ],
  ],
])

/** Starts the loop that converts old records after the cluster level has been raised. */
export function startRecordUpgrade(loops: Loops, cluster: ClusterPort): Loop {
  const task = 'convert the records of the previous level'
  return loops.reconcile(cluster, { task, on: 'leader', decide: nextBatch })
}

/** Returns the commands of the first step that has work left, or else the one that ends the upgrade. */
function nextBatch(state: ClusterState): Command[] {
  if (!hasOldRecords(state)) return []
  const pending = [...upgradeSteps].filter(([level]) => !hasLevel(state, level))
  for (const step of pending.flatMap(([, steps]) => steps)) {
    const commands = step(state)
    if (commands.length > 0) return commands
  }
  return writeCommands([upgrades.write(state, unfinishedUpgrade, undefined)])
}

/** Gives the projects of release 1.1 the field `keep_deleted`, with the value that its absence means. */
function completeProjects(state: ClusterState): Command[] {
  const writes = [...projects.all(state).values()]
    .filter(project => project.keep_deleted === undefined)
    .slice(0, writesPerCommandMax)
    .map(project =>
      projects.write(state, project.name, { ...project, keep_deleted: keepsDeleted(project) }),
    )
  return writeCommands(writes)
}

/** The documents with which level 4 has kept simultaneous requests apart. */
const guards = [new Collection<0>('revision'), new Collection<0>('project-claim')]

function deleteGuards(state: ClusterState): Command[] {
  const writes = guards.flatMap(kind =>
    [...kind.all(state).keys()].map(name => kind.write(state, name, undefined)),
  )
  return writeCommands(writes.slice(0, writesPerCommandMax))
}
