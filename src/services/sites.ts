// Assembles the services and the jobs that copy volumes to a second site: mirrors to another cluster,
// and backups to object storage. The named schedules are here too, because they start backups,
// and so is the tie-breaker, which uses the same kinds of storage.

import type { Loops } from '../common/loop.ts'
import type { ClusterState } from '../data/state.ts'
import { BackupExports, type BackupSockets } from './protection/backup-exports/backup-exports.ts'
import { Backups } from './protection/backups/backups.ts'
import { GroupRestores } from './protection/backups/group-restores.ts'
import { GroupRollbacks } from './protection/backups/group-rollbacks.ts'
import { Restores } from './protection/backups/restores.ts'
import { ClusterRestores } from './protection/backups/restoring/cluster-restores.ts'
import { taskOfRestore } from './protection/backups/restoring/restore-task.ts'
import { Restorer } from './protection/backups/restoring/restorer.ts'
import { TestRestores } from './protection/backups/restoring/test-restores.ts'
import { StoredBackups } from './protection/backups/stored-backups.ts'
import { TargetRestores } from './protection/backups/target-restores.ts'
import { Targets } from './protection/backups/targets/targets.ts'
import { TargetUpkeep } from './protection/backups/targets/upkeep.ts'
import { Verifier } from './protection/backups/verifier.ts'
import { BackupWriter } from './protection/backups/writing/backup-writer.ts'
import { LeftoverRemover } from './protection/backups/writing/leftovers.ts'
import { Channels } from './protection/jobs/channels.ts'
import type { SiteContext } from './protection/jobs/job.ts'
import { TransferChannels } from './protection/jobs/transfer-channels.ts'
import { Adoptions } from './protection/mirrors/adoptions.ts'
import { Mirrors } from './protection/mirrors/mirrors.ts'
import type { Partner, PartnerAddress } from './protection/mirrors/partner.ts'
import { Receiver } from './protection/mirrors/receiver.ts'
import { Remotes } from './protection/mirrors/remotes.ts'
import { Sender } from './protection/mirrors/sender.ts'
import { NamedSchedules } from './protection/schedules/named-schedules.ts'
import { Obligations } from './protection/schedules/obligations.ts'
import { ScheduleRunner } from './protection/schedules/runner.ts'
import { ProtectionTasks } from './protection/tasks.ts'
import type { Job } from './tasks/job.ts'
import { TieBreaker } from './tie-breaker/tie-breaker.ts'

/**
 * The services that copy data to a second site: backups, mirrors, their schedules, and the
 * tie-breaker. The constructor performs no I/O.
 */
export class SiteServices {
  readonly channels: Channels
  readonly transferChannels: TransferChannels
  readonly remotes: Remotes
  readonly mirrors: Mirrors
  readonly adoptions: Adoptions
  readonly receiver: Receiver
  readonly targets: Targets
  readonly backups: Backups
  readonly stored: StoredBackups
  readonly restores: Restores
  readonly backupExports: BackupExports
  readonly verifier: Verifier
  readonly upkeep: TargetUpkeep
  readonly groupRollbacks: GroupRollbacks
  readonly groupRestores: GroupRestores
  readonly targetRestores: TargetRestores
  readonly clusterRestores: ClusterRestores
  readonly schedules: NamedSchedules
  readonly obligations: Obligations
  readonly tasks: ProtectionTasks
  readonly tieBreaker: TieBreaker
  readonly writer: BackupWriter
  readonly restorer: Restorer
  readonly #planners: { jobs: (state: ClusterState) => Job[] }[]
  readonly #scheduleRunner: ScheduleRunner

  constructor(
    context: SiteContext & BackupSockets & { tieBreakFile: string; reserve: string },
    dial: (address: PartnerAddress) => Partner,
  ) {
    this.channels = new Channels(context.cluster, context)
    this.transferChannels = new TransferChannels(this.channels, context.sessions)
    this.remotes = new Remotes(context, dial)
    this.mirrors = new Mirrors(context, this.remotes)
    this.adoptions = new Adoptions(context, this.remotes)
    this.receiver = new Receiver(context, this.channels)
    this.targets = new Targets(context)
    const tests = new TestRestores(context, this.targets)
    this.verifier = new Verifier(context, this.targets, tests)
    this.backups = new Backups(context, this.targets)
    this.stored = new StoredBackups(context, this.targets, this.verifier, tests)
    this.restores = new Restores(context, this.stored)
    this.backupExports = new BackupExports(context, this.targets, this.stored)
    this.upkeep = new TargetUpkeep(context, this.targets)
    this.groupRollbacks = new GroupRollbacks(context, this.targets, this.restores)
    this.groupRestores = new GroupRestores(context, {
      stored: this.stored,
      restores: this.restores,
      rollbacks: this.groupRollbacks,
    })
    this.targetRestores = new TargetRestores(context, this.stored, this.restores)
    this.clusterRestores = new ClusterRestores(context, this.stored, this.upkeep)
    this.schedules = new NamedSchedules(context.cluster)
    this.obligations = new Obligations(context.cluster)
    this.tasks = new ProtectionTasks(context, this.backups, this.clusterRestores)
    this.tieBreaker = new TieBreaker(context, context)
    this.#scheduleRunner = new ScheduleRunner(context)
    this.writer = new BackupWriter(context, this.targets)
    this.restorer = new Restorer(context, this.targets)
    this.#planners = [
      new Sender(context, this.remotes),
      new LeftoverRemover(context, this.targets),
      this.verifier,
      this.upkeep,
      this.clusterRestores,
    ]
  }

  /** Returns the jobs that belong to no step of a task. */
  recurringJobs(state: ClusterState): Job[] {
    const restores = state.sites.restores.filter(one => !taskOfRestore(state, one))
    return [
      ...this.#planners.flatMap(one => one.jobs(state)),
      ...this.restorer.jobs(state, restores),
    ]
  }

  /** Starts the loops of these services. */
  start(loops: Loops): void {
    this.#scheduleRunner.start(loops)
    this.obligations.start(loops)
    this.tieBreaker.start(loops)
    this.backupExports.start(loops)
    this.targets.secrets.start(loops)
    // Without a data process, the streams have lost their exports anyway.
    loops.onChange(() => this.receiver.interruptObsolete().catch(() => undefined))
    loops.onStop(() => this.channels.stop())
  }
}
