// The job that looks after one target between its backups (docs/internals/backups.md). It extends the locks
// of the backups that are owed or pinned, also for deleted volumes, saves the configuration of the
// cluster, measures what the projects use, and checks that a target which a schedule needs can be reached.

import { hash } from 'node:crypto'
import { ShoalError } from '../../../../common/errors.ts'
import { isUnfinishedImport } from '../../../../common/unfinished-imports.ts'
import { type BackupTargetRecord, type ClusterState, isActive } from '../../../../data/state.ts'
import { lineageOf, type Upkeep, upkeeps } from '../../../../state/documents/backup-records.ts'
import { isOfProjects } from '../../../../state/documents/project-targets.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import { lockInForceMs, obligations } from '../../../../state/schedules/obligations.ts'
import { allSchedules, namedSchedules } from '../../../../state/schedules/records.ts'
import { runnerOf } from '../../../../state/sites.ts'
import type { Job } from '../../../tasks/job.ts'
import type { SiteContext } from '../../jobs/job.ts'
import { savedMirrors } from '../../mirrors/adoptions.ts'
import type { Archive } from '../format/archive.ts'
import type { Entry } from '../format/catalog.ts'
import { Configurations } from '../format/configurations.ts'
import { extendLocks } from '../history/expiry.ts'
import { backupsUnder, inheritedBackups, writtenBackups } from '../history/history.ts'
import { knownCatalog } from '../history/pins.ts'
import { keptBackups, rulesOfTerms } from '../history/retention.ts'
import { isUsageDue, measureUsage } from '../history/usage.ts'
import { excerptFor } from './audience.ts'
import type { Targets } from './targets.ts'

/** The share of their length that the locks must have left. With less, they are extended. */
const leftShareMin = 0.75
/** The longest that the saving of the configuration waits for a round of backups to end. */
const roundMsMax = 3_600_000
/** The time between two checks that a target can be reached. */
const checkGapMs = 900_000

/** Plans and runs the upkeep of the targets. */
export class TargetUpkeep {
  readonly #context: SiteContext
  readonly #targets: Targets
  /** The monotonic time at which this process last reached each target, or first saw it. */
  readonly #reachedMs = new Map<string, number>()

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  /** Locks end by the wall clock, which also runs while the cluster is down, so only due jobs are listed. */
  jobs(state: ClusterState): Job[] {
    const { clock, selfId } = this.#context
    const scheduled = new Set(allSchedules(state).map(one => one.target))
    return state.sites.targets.flatMap(target => {
      const { name, sealed } = target
      const reachedMs = this.#reachedMs.get(name) ?? clock.monotonicMs()
      this.#reachedMs.set(name, reachedMs)
      const id = `upkeep-${name}`
      // Only the job's own peer knows when it last reached the target.
      const isUnchecked = scheduled.has(name) && clock.monotonicMs() - reachedMs >= checkGapMs
      const isCheckDue = isUnchecked && runnerOf(state, id) === selfId()
      const lockMs = this.#dueLockMs(state, target)
      const savedMs = this.#dueSaveMs(state, target)
      const error = upkeeps.get(state, name)?.error ?? null
      const measures = isUsageDue(state, name)
      if ((lockMs ?? savedMs ?? error) === null && !measures && !isCheckDue) return []
      return {
        id,
        kind: 'upkeep',
        destination: name,
        dueMs: 0,
        version: sealed,
        status: { progress: null, error },
        report: (status, now) => this.#patch(now, target, status),
        run: async ({ signal }) => {
          if (lockMs !== null) await this.#extend(target, lockMs, signal)
          if (savedMs !== null) await this.#save(target, savedMs)
          if (measures) await measureUsage(this.#context.cluster, await this.#targets.open(name))
          if (scheduled.has(name) && (lockMs ?? savedMs) === null) await this.#targets.open(name)
          this.#reachedMs.set(name, clock.monotonicMs())
        },
      }
    })
  }

  /** Returns the length of the target's lock if that has to be extended now, and otherwise null. */
  #dueLockMs(state: ClusterState, target: BackupTargetRecord): number | null {
    const lockMs = lockInForceMs(state, target)
    const { locks } = upkeeps.get(state, target.name) ?? {}
    if (lockMs === null || locks?.lock_ms !== lockMs) return lockMs
    return locks.until_ms - this.#context.clock.nowMs() < lockMs * leftShareMin ? lockMs : null
  }

  /** Returns the start of the newest backup if the configuration has to be saved now, and otherwise null. */
  #dueSaveMs(state: ClusterState, { name, as_of_ms }: BackupTargetRecord): number | null {
    if (!this.#context.dumpCluster || typeof as_of_ms === 'number') return null
    const jobs = state.sites.backups.filter(job => job.target === name)
    const newestMs = jobs.reduce((max, job) => Math.max(max, job.base?.started_ms ?? 0), 0)
    const { saved_ms: savedMs = 0, saved_digest } = upkeeps.get(state, name) ?? {}
    const isBusy = jobs.some(job => job.current) && Math.abs(newestMs - savedMs) < roundMsMax
    if (newestMs === 0) return null
    const followsRound = newestMs !== savedMs && !isBusy
    const isOutdated = savedMs !== 0 && saved_digest !== protectionDigest(state, name)
    return followsRound || isOutdated ? newestMs : null
  }

  async #save(target: BackupTargetRecord, saved_ms: number): Promise<void> {
    const { cluster, dumpCluster } = this.#context
    const archive = await this.#targets.open(target.name)
    const before = await cluster.state()
    const saved_digest = protectionDigest(before, target.name)
    const excerpt = isOfProjects(before, target.name)
      ? excerptFor(before, target.name, await backedUpVolumes(before, archive))
      : undefined
    const isIncluded = (volume: string) => excerpt?.volumes.includes(volume) ?? true
    const document = JSON.stringify(await dumpCluster!(excerpt))
    const state = await cluster.state()
    const restores = state.sites.restores.filter(one => !one.is_done && !one.in_place)
    const restored = new Set(restores.map(one => one.volume))
    // The document leaves these volumes out too.
    const volumes = state.volumes
      .filter(one => isActive(one) && !isUnfinishedImport(one) && !restored.has(one.id))
      .filter(one => isIncluded(one.name))
      .map(({ name, id }) => ({ name, id, lineage: lineageOf(state, id) }))
    const mirrors = target.is_encrypted
      ? savedMirrors(state).filter(one => one.volumes.every(isIncluded))
      : []
    const configuration = { cluster: state.name, volumes, document, mirrors }
    const configurations = ownConfigurations(state, archive)
    await configurations.save(configuration, await cluster.nowMs())
    // The earlier configurations are those of the whole cluster.
    if (excerpt && !upkeeps.get(state, target.name)?.is_of_projects)
      await configurations.deleteEarlier()
    const saved = { saved_ms, saved_digest, ...(excerpt && { is_of_projects: true as const }) }
    await cluster.change(now => this.#patch(now, target, saved))
  }

  /**
   * Returns the newest configuration of the cluster `writer` in a target. `present` has the lineages of
   * the volumes of this cluster that have one of the saved names.
   * @throws ShoalError `not_found`.
   */
  async configuration(target: string, writer: string) {
    const archive = await this.#targets.open(target)
    const saved = await new Configurations(archive.objects, writer).newest()
    if (!saved) {
      throw new ShoalError('not_found', `${target} has no configuration of cluster ${writer}`, {
        why: 'a cluster saves it after its backups, from release 1.2 on',
        next: `restore only the volumes: shoal backup restore ${target} --all --with-settings --wait`,
      })
    }
    const state = await this.#context.cluster.state()
    const lineages = new Map(
      state.volumes.filter(isActive).map(one => [one.name, lineageOf(state, one.id)]),
    )
    const present = saved.volumes
      .filter(one => lineages.has(one.name))
      .map(({ name }) => ({ name, lineage: lineages.get(name)! }))
    const { cluster, saved_at, volumes, document } = saved
    const signed = archive.objects.signer.hasKey
    const mirrors = (signed && saved.mirrors) || []
    return { cluster, saved_at, signed, volumes, document, present, mirrors }
  }

  async #extend(target: BackupTargetRecord, lock_ms: number, signal: AbortSignal): Promise<void> {
    const { cluster } = this.#context
    const archive = await this.#targets.open(target.name)
    const until_ms = archive.bucket.locks?.nextEndMs()
    if (until_ms === undefined) return
    const state = await cluster.state()
    await ownConfigurations(state, archive).extendLock(until_ms)
    const needed = await owedBackups(state, archive, signal)
    const pinned = (await knownCatalog(state, archive, null)).filter(one => one.isPinned)
    await extendLocks(
      state,
      archive,
      [...needed, ...pinned].sort((one, other) => one.sequence - other.sequence),
    )
    signal.throwIfAborted()
    await cluster.change(now => this.#patch(now, target, { locks: { until_ms, lock_ms } }))
  }

  /**
   * Updates the record of a target's maintenance. It changes nothing if the target has been
   * replaced or removed meanwhile.
   */
  #patch(
    state: ClusterState,
    { name, sealed }: BackupTargetRecord,
    fields: { [K in keyof Upkeep]?: Upkeep[K] | null },
  ) {
    const isSame = state.sites.targets.some(one => one.name === name && one.sealed === sealed)
    const { locks, saved_ms, saved_digest, is_of_projects, error } = fields
    const given = Object.entries({ locks, saved_ms, saved_digest, is_of_projects, error }).filter(
      ([, one]) => one !== undefined,
    )
    return upkeeps.patch(state, name, isSame ? Object.fromEntries(given) : {})
  }
}

/**
 * Returns a digest of the named schedules, verifications and mirrors. A change of those is saved at
 * once, because a rebuilt cluster would not notice that they are missing. Other changes wait for a
 * backup, except that a target which is given to a project gets its excerpt at once.
 */
function protectionDigest(state: ClusterState, target: string): string {
  const { verifications, mirrors } = state.sites
  const protection = [
    namedSchedules(state),
    verifications.map(({ target, schedule }) => [target, schedule]),
    mirrors.map(({ name, volumes, settings }) => [name, volumes, settings]),
    ...(isOfProjects(state, target) ? ['excerpt'] : []),
  ]
  return hash('sha256', JSON.stringify(protection)).slice(0, 16)
}

/** Returns the IDs of the volumes of which a target has backups, or is about to get one. */
async function backedUpVolumes(state: ClusterState, archive: Archive): Promise<Set<number>> {
  const lineages = new Set((await knownCatalog(state, archive, null)).map(one => one.lineage))
  const stored = state.volumes.filter(one => lineages.has(lineageOf(state, one.id)))
  const jobs = state.sites.backups.filter(job => job.target === archive.name)
  return new Set([...stored.map(one => one.id), ...jobs.map(job => job.volume)])
}

function ownConfigurations(state: ClusterState, { objects }: Archive): Configurations {
  return new Configurations(objects, state.cluster_id.slice(0, 8))
}

/** Returns the backups in a target that the terms of their volumes keep. */
async function owedBackups(
  state: ClusterState,
  archive: Archive,
  signal: AbortSignal,
): Promise<Entry[]> {
  const kept: Entry[][] = []
  for (const [key, { names, lineage, terms }] of obligations.all(state)) {
    const termsHere = terms.filter(one => one.target === archive.name)
    const rules = rulesOfTerms(state, termsHere)
    if (rules.length === 0) continue
    signal.throwIfAborted()
    const volume = volumeWithId(state, Number(key))
    const origin = { lineage, cluster_id: state.cluster_id.slice(0, 8), volume_id: Number(key) }
    const own =
      volume && isActive(volume)
        ? (await writtenBackups(state, archive, volume.name)).own
        : await backupsUnder(state, archive, names, origin)
    kept.push([...keptBackups(own, rules).keys()])
    kept.push(await inheritedBackups(state, archive, { names, lineage }, own, rules))
  }
  return kept.flat()
}
