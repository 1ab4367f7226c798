// Rebuilds a lost cluster from a target (docs/internals/backups.md): its configuration, then its volumes,
// and the schedules and exports of each as soon as that is back. The job of a voter calls `run`, and
// the command only reads. It keeps no state outside the cluster, so any voter can continue.

import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { sleep } from '../../common/clock.ts'
import { defaults } from '../../common/defaults.ts'
import { isOutage, ShoalError, toShoalError } from '../../common/errors.ts'
import type { Labels } from '../../common/labels.ts'
import { unrelatedNamesake } from '../../common/lineage.ts'
import { mutant } from '../../common/mutants.ts'
import {
  type Backup,
  backupsOfDeleted,
  chooseForCluster,
  chooseOne,
  volumesOfCluster,
  writersOf,
  writtenBy,
} from '../../services/protection/backups/restore-choice.ts'
import { labelChanges, visibleLabels } from '../apply/applied-labels.ts'
import { Rebuild, type Rebuilt, type VolumeEntry } from '../apply/rebuild.ts'
import { fitWarnings, type PlannedVolume } from './fit.ts'
import { mirrorAdopter, mirrorWarnings, pausedAdoptions } from './mirrors.ts'
import { catchUp, endOf, type RestoreOptions, rowOf, type VolumeRestore } from './volumes.ts'

type Restores = Reply<'backup.status'>['restores']
type Saved = Reply<'backup_target.configuration'>
type Options = Pick<RestoreOptions, 'policy' | 'encrypt' | 'skip_damaged'>
type Scope = { take_over?: boolean | undefined }

type Progress = Omit<Reply<'cluster_restore.show'>, 'error'>

const pollMs = 1_000
/**
 * The most restores that are started between two checks of their progress. Starting thousands at
 * once would delay the exports of the volumes that are already restored.
 */
const startsPerRoundMax = 16

/** A volume of the lost cluster. One with `no backup` is not created, because it would be empty. */
export interface RebuiltVolume extends Omit<VolumeRestore, 'state'> {
  state: VolumeRestore['state'] | 'planned' | 'no backup'
  taken_at: string | null
  size: number | null
}

/** The result of a rebuild. `document` is the saved file for `shoal apply`. */
export interface RebuildReport extends Pick<Saved, 'cluster' | 'saved_at' | 'signed'> {
  volumes: RebuiltVolume[]
  /** The newest backup of each volume that had been deleted, and is not restored. */
  deleted: string[]
  objects: Rebuilt[]
  /** Warnings about volumes that do not fit, mirrors that may have newer data, and withheld access. */
  warnings: string[]
  document: object
}

/** Rebuilds a lost cluster, with its configuration and volumes, from one backup target. */
export class ClusterRestore {
  readonly saved: Saved
  /** The target, and the first 8 digits of the ID of the lost cluster. */
  readonly source: { target: string; cluster: string }
  readonly #api: ApiClient
  readonly #chosen: ReturnType<typeof chooseForCluster>
  readonly #deleted: string[]
  readonly #backups: Backup[]

  private constructor(
    api: ApiClient,
    saved: Saved,
    all: Backup[],
    source: ClusterRestore['source'],
  ) {
    const writer = source.cluster
    this.source = source
    this.#api = api
    this.saved = saved
    this.#backups = all
    this.#chosen = chooseForCluster(all, writer, saved.volumes)
    this.#deleted = backupsOfDeleted(all, writer, saved.volumes).map(one => one.name)
  }

  /**
   * Reads the configuration and the backups of `cluster`, or else of the only other cluster in the target.
   * @throws ShoalError `not_found`; `conflict` if there are several.
   */
  static async open(api: ApiClient, target: string, cluster: string | null) {
    const all = await api.call('backup.list', { params: { name: target } })
    const writer = writerIn(all, target, cluster)
    const params = { name: target, cluster: writer }
    const saved = await api.call('backup_target.configuration', { params })
    const volumes = volumesOfCluster(all, writer, saved)
    return new ClusterRestore(api, { ...saved, volumes }, all, { target, cluster: writer })
  }

  /** Returns what is back, and what a rebuild would do about the rest. It changes nothing. */
  async plan({ take_over = false, ...options }: Options & Scope): Promise<RebuildReport> {
    const { cluster, saved_at, signed, document } = this.saved
    const rebuild = new Rebuild(this.#api, document, { isDryRun: true, takesOver: take_over })
    const first = await rebuild.beforeVolumes()
    const { restores } = await this.#api.call('backup.status')
    const entries = rebuild.volumes()
    const volumes: RebuiltVolume[] = []
    const planned: PlannedVolume[] = []
    for (const { name } of this.saved.volumes) {
      const row = await this.#start(
        name,
        restores,
        { ...options, dry_run: true },
        entries.get(name),
      )
      const policy = options.policy ?? entries.get(name)?.policy ?? defaults.policyName
      const skipped = first.find(one => one.kind === 'policy' && one.name === policy && one.why)
      const lacksPolicy = row.state === 'planned' && skipped && policy !== defaults.policyName
      const error = `its policy ${policy} cannot be created; create it by hand, or add --policy`
      volumes.push(lacksPolicy ? { ...row, state: 'failed', error } : row)
      if (row.state === 'planned' && !lacksPolicy)
        planned.push({ ...entries.get(name), name, policy, backup: this.#chosen.get(name)!.backup })
    }
    const later = await rebuild.afterVolumes(this.#backOf(volumes), unsettledIn(volumes))
    return {
      cluster,
      saved_at,
      signed,
      volumes,
      deleted: this.#deleted,
      objects: [...first, ...later],
      warnings: [
        ...(await fitWarnings(this.#api, planned, this.#backups, rebuild.plannedPolicies)),
        ...mirrorWarnings(rebuild.mirrors(), this.saved.mirrors, this.#backupTimeOf),
        ...rebuild.accessWarnings(),
      ],
      document: JSON.parse(document),
    }
  }

  /**
   * Rebuilds the cluster, and returns once no restore is left. The other volumes wait for those named
   * `first`, unless these are failing.
   */
  async run(
    { first, take_over = false, ...options }: Options & Scope & { first: string[] },
    save: (progress: Progress) => Promise<void>,
    signal: AbortSignal,
  ): Promise<void> {
    const mirror = mirrorAdopter(this.source, this.#backupTimeOf, this.#api)
    const rebuild = new Rebuild(
      this.#api,
      this.saved.document,
      { isDryRun: false, takesOver: take_over },
      { mirror },
    )
    const early = await rebuild.beforeVolumes()
    const entries = rebuild.volumes()
    // After a restart, the volumes that exist must not wait for their exports either.
    const present = this.saved.present.map(one => one.name)
    const urgent = new Set([...present, ...first])
    const queue = this.#inOrder(urgent)
    if (mutant('RebuildNotResumed')) queue.splice(present.length || Infinity)
    const rows: RebuiltVolume[] = []
    let later = { count: -1, objects: [] as Rebuilt[] }
    for (;;) {
      const { restores } = await this.#api.call('backup.status')
      const pending = await this.#follow(rows, restores)
      const isOver = queue.length + pending.length === 0
      const back = this.#backOf(rows)
      signal.throwIfAborted()
      if (isOver || back.size !== later.count) {
        const awaited = [...unsettledIn(rows), ...queue.filter(name => this.#chosen.has(name))]
        later = { count: back.size, objects: await rebuild.afterVolumes(back, awaited) }
      }
      const advancing = pending.filter(one => one.state === 'running')
      const isStalled = queue.length + advancing.length === 0
      await save(
        await this.#progressOf(rows, isStalled ? [...early, ...later.objects] : null, isOver),
      )
      if (isOver) return
      const next = nextToStart(
        queue,
        urgent,
        advancing.some(one => first.includes(one.volume)),
      )
      for (const name of queue.splice(0, next.length)) {
        signal.throwIfAborted()
        rows.push(
          await this.#start(name, restores, { ...options, dry_run: false }, entries.get(name)),
        )
      }
      if (next.length === 0) await sleep(pollMs, signal)
      else await catchUp(this.#api)
    }
  }

  /** Returns the names of the volumes: the `urgent` ones, and then the smallest. */
  #inOrder(urgent: ReadonlySet<string>): string[] {
    const sizeOf = (name: string) => this.#chosen.get(name)?.backup.size ?? 0
    const names = this.saved.volumes.map(one => one.name).sort((a, b) => sizeOf(a) - sizeOf(b))
    return [...names.filter(one => urgent.has(one)), ...names.filter(one => !urgent.has(one))]
  }

  /** Updates the rows whose restores have begun, and returns the restores among them that have not ended. */
  async #follow(rows: RebuiltVolume[], restores: Restores): Promise<VolumeRestore[]> {
    const jobs = new Map(restores.map(job => [job.volume, rowOf(job)]))
    const pending: VolumeRestore[] = []
    // A restore whose attempt has failed is repeated by the cluster, so its row stays `running`.
    for (const row of rows.filter(one => one.state === 'running')) {
      const job = jobs.get(row.volume)
      row.error = job?.error ?? null
      if (job?.state === 'incomplete') row.state = 'incomplete'
      else if (job) pending.push(job)
      else Object.assign(row, await endOf(this.#api, row))
    }
    return pending
  }

  /**
   * Returns the progress of the rebuild, with the volumes and objects that have problems. `objects`
   * is null while restores are running, because most skipped objects are then only waiting for
   * their volume.
   */
  async #progressOf(
    rows: RebuiltVolume[],
    objects: Rebuilt[] | null,
    isOver: boolean,
  ): Promise<Progress> {
    const volumes = rows
      .filter(one => one.error !== null || one.state === 'incomplete')
      .map(one => ({ kind: 'volume', name: one.volume, why: one.error ?? 'it has gaps' }))
    const others = (objects ?? []).flatMap(({ kind, name, why }) =>
      why ? { kind, name, why } : [],
    )
    const mirrors = objects ? pausedAdoptions(await this.#api.call('mirror.list')) : []
    const problems = [...volumes, ...mirrors, ...others]
    const end = problems.length > 0 ? 'incomplete' : 'done'
    const unfinished = objects ? 'stalled' : 'running'
    const done = rows.filter(one => one.state === 'restored').length
    return { state: isOver ? end : unfinished, done, total: this.#chosen.size, problems }
  }

  /**
   * Returns the names of the volumes that exist again. That includes volumes without a backup that
   * the operator has created, or has restored from another target.
   */
  #backOf(rows: readonly RebuiltVolume[]): Set<string> {
    const present = new Set(this.saved.present.map(one => one.name))
    const back = rows.filter(one =>
      one.state === 'no backup' ? present.has(one.volume) : isSettled(one),
    )
    return new Set(back.map(one => one.volume))
  }

  /** Returns the time of the oldest of the backups from which these volumes are restored, if all have one. */
  readonly #backupTimeOf = (volumes: readonly string[]): string | null => {
    const times = volumes.map(name => this.#chosen.get(name)?.backup.taken_at ?? null)
    return times.includes(null) ? null : (times.sort()[0] ?? null)
  }

  async #start(
    name: string,
    restores: Restores,
    options: Options & { dry_run: boolean },
    entry: VolumeEntry | undefined,
  ): Promise<RebuiltVolume> {
    const { backup, warning } = this.#chosen.get(name) ?? {}
    const { taken_at = null, size = null } = backup ?? {}
    const row = {
      volume: name,
      backup: backup?.name ?? null,
      taken_at,
      size,
      error: null,
      ...(warning && { warning }),
    }
    const running = restores.find(one => one.volume === name)
    // An attempt that has failed is repeated by the cluster, and is followed like any other.
    if (running)
      return {
        ...row,
        ...rowOf(running),
        ...(running.state === 'failed' && !options.dry_run && { state: 'running' }),
      }
    if (!backup) return { ...row, state: 'no backup' }
    const present = this.saved.present.find(one => one.name === name)
    if (present && (await this.#continues(present, backup))) return { ...row, state: 'restored' }
    if (backup.state === 'unconfirmed') {
      // A forgery must not hold the rebuild up once the operator has created the volume.
      if (present) return { ...row, backup: null, state: 'no backup' }
      const error = `its backups are unconfirmed; to trust one: shoal backup restore ${backup.name} ${name} --with-settings`
      return { ...row, state: 'failed', error }
    }
    if (present) return { ...row, state: 'failed', error: unrelatedNamesake(backup.name, name) }
    // The settings in the backup apply unless the configuration is newer.
    const newer = this.saved.saved_at > (taken_at ?? '') ? entry : undefined
    return { ...row, ...(await this.#restore(name, backup, options, newer)) }
  }

  /** Returns whether a volume of this cluster was restored from the history of `backup`. */
  async #continues(present: Saved['present'][number], { lineage }: Backup): Promise<boolean> {
    if (present.lineage === lineage) return true
    // Its restore may have ended since the configuration was read.
    const params = { name: this.source.target, cluster: this.source.cluster }
    const now = await this.#api.call('backup_target.configuration', { params })
    return now.present.some(one => one.name === present.name && one.lineage === lineage)
  }

  async #restore(
    name: string,
    { target, volume, snapshot }: Backup,
    options: Options & { dry_run: boolean },
    { policy, encrypt, labels }: VolumeEntry = {},
  ): Promise<Partial<RebuiltVolume> & Pick<RebuiltVolume, 'state'>> {
    const body = {
      target,
      volume,
      snapshot,
      name,
      ...options,
      with_settings: true,
      policy: options.policy ?? policy ?? null,
      encrypt: options.encrypt ?? (encrypt || undefined),
    }
    try {
      const started = await this.#api.call('backup.restore', { body })
      if (options.dry_run) return { state: 'planned' }
      if (labels) await this.#setLabels(name, labels)
      return rowOf(started)
    } catch (thrown) {
      const error = toShoalError(thrown)
      // The job tries again when the target or the cluster is back.
      if (isOutage(error) && !options.dry_run) throw error
      const { code, message, why, next } = error
      // A dry run has not created the policies.
      if (options.dry_run && options.policy === null && code === 'not_found')
        return { state: 'planned' }
      return { state: 'failed', error: [message, why, next].filter(Boolean).join('; ') }
    }
  }

  async #setLabels(name: string, wanted: Labels): Promise<void> {
    const params = { name }
    await catchUp(this.#api)
    const shown = await this.#api.call('volume.show', { params, query: { usage: false } })
    const labels = labelChanges(visibleLabels(shown.labels), wanted)
    if (Object.keys(labels).length > 0)
      await this.#api.call('volume.label', { params, body: { labels } })
  }
}

/** Returns the start of the queue that may begin now. While `isHeld`, only `urgent` volumes may. */
function nextToStart(
  queue: readonly string[],
  urgent: ReadonlySet<string>,
  isHeld: boolean,
): string[] {
  const leading = queue.filter(name => urgent.has(name))
  return (isHeld || leading.length > 0 ? leading : queue).slice(0, startsPerRoundMax)
}

/**
 * Returns whether a volume is back, would be after a dry run, or cannot come back because it has no
 * backup.
 */
function isSettled({ state }: RebuiltVolume): boolean {
  return state === 'restored' || state === 'planned' || state === 'no backup'
}

function unsettledIn(rows: readonly RebuiltVolume[]): string[] {
  return rows.filter(one => !isSettled(one)).map(one => one.volume)
}

function writerIn(all: Backup[], target: string, cluster: string | null): string {
  if (cluster !== null) return writtenBy(all, cluster)[0]!.cluster_id
  const writers = writersOf(all.filter(one => !one.own && one.state !== 'unconfirmed'))
  if (writers.size === 1) return [...writers.keys()][0]!
  if (writers.size > 1) {
    const message = `several other clusters have backups in ${target}`
    throw new ShoalError('conflict', message, { next: chooseOne(writers) })
  }
  throw new ShoalError('not_found', `${target} has no backups of another cluster`, {
    next: 'check its address: shoal backup status',
  })
}
