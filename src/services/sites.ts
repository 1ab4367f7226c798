// Assembles the services and the jobs that copy volumes to a second site: mirrors to another cluster,
// and backups to object storage. The named schedules are here too, because they start backups,
// and so is the tie-breaker, which uses the same kinds of storage.

import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { CallerWatch } from '../common/roles.ts'
import { peerName } from '../data/state.ts'
import {
  type ChannelOffer,
  type StreamSelection,
  type Transfer,
  type TransferExport,
  unwrap,
} from '../native.ts'
import { runnerOf } from '../state/sites.ts'
import { BackupExports, type BackupSockets } from './protection/backup-exports/backup-exports.ts'
import { Backups } from './protection/backups/backups.ts'
import { GroupRestores } from './protection/backups/group-restores.ts'
import { GroupRollbacks } from './protection/backups/group-rollbacks.ts'
import { Restores } from './protection/backups/restores.ts'
import { ClusterRestores } from './protection/backups/restoring/cluster-restores.ts'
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
import { type SiteContext, whileOpen } from './protection/jobs/job.ts'
import { JobRunner } from './protection/jobs/job-runner.ts'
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
import { TieBreaker } from './tie-breaker/tie-breaker.ts'
import { endedError } from './volume/transfers/sessions.ts'
import type { TransferView } from './volume/transfers/transfers.ts'

/**
 * The services that copy data to a second site: backups, mirrors, their schedules, and the
 * tie-breaker. The constructor performs no I/O.
 */
export class SiteServices {
  readonly channels: Channels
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
  readonly #context: SiteContext
  readonly #runner: JobRunner
  readonly #scheduleRunner: ScheduleRunner

  constructor(
    context: SiteContext & BackupSockets & { tieBreakFile: string; reserve: string },
    dial: (address: PartnerAddress) => Partner,
  ) {
    this.#context = context
    this.channels = new Channels(context.cluster, context)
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
    this.clusterRestores = new ClusterRestores(context)
    this.schedules = new NamedSchedules(context.cluster)
    this.obligations = new Obligations(context)
    this.tasks = new ProtectionTasks(context, this.backups, this.clusterRestores)
    this.tieBreaker = new TieBreaker(context, context)
    this.#scheduleRunner = new ScheduleRunner(context)
    const planners = [
      new Sender(context, this.remotes),
      new BackupWriter(context, this.targets),
      new LeftoverRemover(context, this.targets),
      new Restorer(context, this.targets),
      this.verifier,
      this.upkeep,
      this.clusterRestores,
    ]
    this.#runner = new JobRunner(context, state => planners.flatMap(one => one.jobs(state)))
  }

  /**
   * Returns the name of a voter that can decrypt credentials, unless this peer is one. A witness cannot
   * decrypt those of backup targets.
   */
  async voterToAsk(opensTarget: boolean): Promise<string | undefined> {
    const self = this.#context.selfId()
    if (self === null) return undefined
    const state = await this.#context.cluster.state()
    const isWitness = state.peers.some(peer => peer.id === self && peer.witness)
    if (state.voters.includes(self) && !(opensTarget && isWitness)) return undefined
    const voter = runnerOf(state, `peer-${self}`)
    return voter === null || voter === self ? undefined : peerName(state, voter)
  }

  /** Offers the channel from which a remote client reads the stream of a transfer. */
  offerSend(
    session: TransferView,
    selection: StreamSelection,
    watch: CallerWatch,
  ): Promise<ChannelOffer> {
    return this.#offerFor(session, watch, async (transfer, source) =>
      unwrap(await transfer.send(source, selection, null)),
    )
  }

  /** Offers the channel to which a remote client writes the stream of a transfer. */
  offerReceive(session: TransferView, watch: CallerWatch): Promise<ChannelOffer> {
    return this.#offerFor(session, watch, async (transfer, target) => {
      unwrap(await transfer.readHeader(null))
      return unwrap(await transfer.receive(target))
    })
  }

  /**
   * Offers a remote client a channel for a transfer, and runs `work` on it. The channel ends with
   * its transfer, because another export may then take the name.
   */
  #offerFor(
    { id, socket, export: name }: TransferView,
    watch: CallerWatch,
    work: (transfer: Transfer, exported: TransferExport) => Promise<unknown>,
  ): Promise<ChannelOffer> {
    const stop = new AbortController()
    void this.#context.sessions.ended(id).then(() => stop.abort(endedError()))
    // Otherwise the offer of a transfer that was ended at once would keep its room until it expires.
    const untilEnded: CallerWatch = onEnd => {
      stop.signal.addEventListener('abort', () => onEnd(stop.signal.reason))
      return watch(onEnd)
    }
    return this.channels.offer(untilEnded, transfer =>
      whileOpen(transfer, stop.signal, () => work(transfer, { socket, name })),
    )
  }

  /** Lets this peer run jobs. */
  start(log: Log, loops: Loops): void {
    this.#runner.start(log, loops)
    this.#scheduleRunner.start(loops)
    this.obligations.start(loops)
    this.tieBreaker.start(loops)
    this.backupExports.start(loops)
    this.targets.secrets.start(loops)
  }

  /**
   * Makes the jobs, schedules and tie-breaker look at the cluster state again. Call it after every
   * change of that state.
   */
  wake(): void {
    this.#runner.wake()
    this.#scheduleRunner.wake()
    this.obligations.wake()
    this.tieBreaker.wake()
    this.backupExports.wake()
    this.targets.secrets.wake()
    // Without a data process, the streams have lost their exports anyway.
    this.receiver.interruptObsolete().catch(() => undefined)
  }

  stop(): void {
    this.#runner.stop()
    this.#scheduleRunner.stop()
    this.obligations.stop()
    this.tieBreaker.stop()
    this.backupExports.stop()
    this.targets.secrets.stop()
    this.channels.stop()
  }
}
