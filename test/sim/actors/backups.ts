// The operator of backups: one target, and schedules of single volumes or one named schedule. It records
// what each acknowledged request promises. A request that weakens a promise counts unless it is refused.

import { isActive, type VolumeRecord } from '../../../src/data/state.ts'
import {
  BackupChecker,
  type BackupPromises,
  type Delayed,
  describe,
  type Retention,
} from '../checks/backups.ts'
import type { StoredBackup } from '../checks/stored-backups.ts'
import { whyUnrestored } from '../checks/tasks.ts'
import { SimBucket } from '../world/bucket.ts'
import type { Cluster } from '../world/cluster.ts'
import { Intruder } from './intruder.ts'
import type { Answer, BoundCall, Remedy, Stage, Workload } from './stage.ts'

const target = 'vault'
/** The key of an encrypted target. */
export const ageKey = 'AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX'
const labels = { protect: 'yes' }
/** A limit in bytes per second with which each block becomes a part. */
const lowLimit = 2 ** 19
/** A longer retention binds a backup that is running after this time. */
const graceMs = 60_000
/** The guide promises that a shorter retention waits this long. */
const delayMs = 7 * 86_400_000

/** The workload `backups`. */
export class Backups implements Workload, BackupPromises {
  readonly everyMs: number
  readonly isLocked: boolean
  readonly owed = new Map<number, number>()
  readonly retentions = new Map<number, Retention[]>()
  readonly delayed: Delayed[] = []
  readonly deleted = new Map<number, number>()
  readonly pins = new Set<string>()
  readonly manual = new Set<string>()
  verification: BackupPromises['verification'] = null
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #checker: BackupChecker
  readonly #intruder: Intruder
  readonly #hasKey: boolean
  readonly #isNamed: boolean
  /** The volumes that the operator protects, whether or not they exist. */
  readonly #volumes: number[] = []
  /** Each deletion covers the rest of a chain, as far as that existed when the request ended. */
  readonly #deletions: { from: StoredBackup; endMs: number }[] = []
  /** The retention of each volume when the status was last OK. The cluster has recorded it by then. */
  readonly #settled = new Map<number, Retention>()
  /** The names that a new volume has taken over, unless that has been rolled back since. */
  readonly #reused = new Set<string>()
  #bucket: SimBucket
  #names = 0

  constructor(stage: Stage) {
    const { world, dice } = stage
    this.#stage = stage
    this.everyMs = stage.plan.periodMs
    this.isLocked = dice.chance(0.4)
    this.#hasKey = dice.chance(0.6)
    this.#isNamed = dice.chance(0.5)
    this.#cluster = stage.addCluster('a')
    this.#checker = new BackupChecker(world, stage.ledger, this)
    this.#bucket = this.#newBucket(target)
    this.#intruder = new Intruder(stage, this.#bucket, this.#hasKey)
    this.#cluster.observers.push(commit => this.#checker.followCommit(this.#cluster, commit))
  }

  async setUp(): Promise<void> {
    const stage = this.#stage
    await stage.require(this.#cluster, 'backup_target.add', { body: this.#targetIn(this.#bucket) })
    for (const name of stage.dice.chance(0.2) ? ['db', 'log'] : ['db'])
      this.#volumes.push((await stage.createVolume(this.#cluster, name, labels))!)
    for (const volume of this.#active().slice(0, this.#isNamed ? 1 : 2))
      await this.#schedule(volume)
  }

  beginRound(): void {
    this.#stage.writeAll()
    if (this.#stage.has('hostile')) this.#intruder.beginRound()
  }

  actions() {
    const { dice } = this.#stage
    const volume = dice.pick(this.#active())
    const backup = dice.pick(this.#checker.stored.all.filter(one => one.isIntact))
    const ofVolume = (one: VolumeRecord) => [
      () => this.#backUp(one, dice.chance(0.5)),
      () => this.#call('backup.cancel', { body: { volume: one.name } }),
      () => this.#schedule(one),
      () => this.#unschedule(one),
      () => this.#restoreNewest(one.name, true),
      () => this.#restoreNewest(one.name, false),
      ...(this.#stage.has('careless') ? this.#carelessActions(one) : []),
    ]
    const ofBackup = (one: StoredBackup) => [
      () => this.#pin(one),
      () => this.#pin(one),
      () => this.#delete(one),
      () => {
        const name = volume?.name ?? 'db'
        this.#reused.delete(name)
        return this.#call('backup.restore', { body: { ...selectorOf(one), name, rollback: true } })
      },
    ]
    return [
      () => this.#verifyPeriodically(),
      ...(volume ? ofVolume(volume) : []),
      ...(backup ? ofBackup(backup) : []),
    ]
  }

  /** None of these asks for the end of a promise, so each promise stays. */
  #carelessActions({ name, id }: VolumeRecord) {
    const params = { name }
    const rename = () =>
      this.#call('volume.rename', { params, body: { name: this.#newName('db') } })
    const reuse = async () => {
      if (await this.#stage.createVolume(this.#cluster, name, labels)) this.#reused.add(name)
    }
    const reuseName = async () => (await rename()).outcome === 'done' && reuse()
    const deleteAndReuse = async () => {
      const endMs = this.#stage.world.nowMs + (this.#settled.get(id)?.keepMs ?? 0)
      if (this.owed.has(id)) this.deleted.set(id, endMs)
      await this.#weaken([id], () => this.#call('volume.delete', { params }))
      await reuse()
    }
    const dropLabel = () =>
      this.#call('volume.label', { params, body: { labels: { protect: null } } })
    const prune = () =>
      this.#call('backup.unschedule', {
        params: { volume: name, target },
        query: { keep_owed: true },
      })
    return [rename, reuseName, deleteAndReuse, this.#isNamed ? dropLabel : prune]
  }

  remedies(): Remedy[] {
    // A target that still has an intact backup must stay usable.
    const leaveIfEmpty = async () =>
      this.#checker.stored.all.some(one => one.isIntact) || this.#leaveBucket()
    const listed = async (volume: string | undefined) => {
      const query = volume ? { volume } : {}
      const answer = await this.#call('backup.list', { params: { name: target }, query })
      if (answer.outcome === 'done') return answer.reply
      // A step that fails has a next step of its own.
      if (answer.error.next?.includes('choose another prefix')) await leaveIfEmpty()
      return []
    }
    const backUp = async (_: Cluster, volume: string) => {
      await this.#call('backup.create', { body: { volume, target } })
      await this.#stage.world.settle()
    }
    const deleteDamaged = async (_: Cluster, volume: string) => {
      const damaged = (await listed(volume)).filter(one => one.state === 'damaged')
      for (const { snapshot, pinned } of damaged) {
        const backup = this.#checker.stored.all.find(
          one => one.capture.name === snapshot && one.manifest.volume === volume,
        )
        if (pinned) {
          this.#forgetPins(snapshot)
          await this.#call('backup.pin', { body: { target, volume, snapshot, pinned: false } })
        }
        if (backup) await this.#delete(backup)
        else await this.#call('backup.delete', { body: { target, volume, snapshot } })
      }
    }
    const verify = async (_: Cluster, name?: string) => {
      for (const { volume, snapshot } of await listed(name))
        await this.#call('backup.verify', { body: { target, volume, snapshot } })
    }
    return [
      [/delete those objects/, async () => this.#intruder.removeForgeries() || this.#leaveBucket()],
      [/choose another prefix/, leaveIfEmpty],
      [
        /shoal backup cancel ([\w-]+)/,
        (_, volume) => this.#call('backup.cancel', { body: { volume } }),
      ],
      [/take a new backup.*? vault\/([\w-]+)/, backUp],
      [/shoal backup create ([\w-]+)/, backUp],
      [/shoal schedule release ([\w~-]+)/, (_, name) => this.#release(name)],
      [/delete those that "shoal backup list vault\/([\w-]+)"/, deleteDamaged],
      [
        /accept the loss: shoal backup delete vault\/([\w-]+)@(\S+)/,
        (_, volume, snapshot) =>
          this.#call('backup.delete', { body: { target, volume, snapshot } }),
      ],
      [/shoal backup verify vault(?:\/([\w-]+))?/, verify],
    ]
  }

  checkPromises(): void {
    this.#checker.checkPromises()
    const { nowMs } = this.#stage.world
    for (const id of this.owed.keys()) {
      const retention = this.retentions.get(id)?.findLast(one => one.sinceMs <= nowMs)
      if (retention) this.#settled.set(id, retention)
    }
  }

  /** Restores a backup of which the bucket has every object, whatever else the bucket has. */
  async drill(): Promise<void> {
    const { world, dice } = this.#stage
    if (this.isLocked && this.#stage.has('hostile')) this.#intruder.backdate()
    for (const { name } of this.#active()) await this.#restoreNewest(name, true)
    for (const name of this.#reused) await this.#restoreReused(name)
    const backup = dice.pick(this.#checker.stored.all.filter(one => one.isIntact))
    if (!backup) return
    const answer = await this.#call('backup.restore', {
      body: { ...selectorOf(backup), name: 'drill' },
    })
    await world.settle()
    const why =
      answer.outcome === 'done' ? whyUnrestored(this.#cluster, answer.reply) : answer.error.message
    if (why && backup.isIntact)
      world.fail('unrestorable', `${backup.capture.name} is intact, but is not restored: ${why}`)
  }

  isReleased({ manifest, capture }: StoredBackup): boolean {
    return this.#deletions.some(
      ({ from, endMs }) =>
        from.manifest.chain === manifest.chain &&
        from.manifest.sequence <= manifest.sequence &&
        capture.takenMs <= endMs,
    )
  }

  readonly #call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)

  #newBucket(name: string): SimBucket {
    const bucket = new SimBucket(this.#stage.world, name, this.isLocked)
    bucket.observers.push((...change) => this.#checker.followBucket(...change))
    return bucket
  }

  #targetIn({ name }: SimBucket) {
    const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    // The retentions last up to three intervals. Only a shorter lock needs an extension after a rename.
    const lockIntervals = this.#stage.has('careless') ? 2 : 3
    const lock_ms = this.isLocked ? lockIntervals * this.everyMs : null
    return {
      name: target,
      url: `s3://${name}`,
      key: this.#hasKey ? ageKey : null,
      encrypt: this.#hasKey,
      lock_ms,
      ...access,
    }
  }

  /** Continues in a bucket that the intruder does not know. That gives up the backups in the old one. */
  async #leaveBucket(): Promise<void> {
    const bucket = this.#newBucket(this.#newName(target))
    const body = { ...this.#targetIn(bucket), replace: true }
    await this.#call('backup_target.add', { body })
    const { place } = this.#cluster.state.sites.targets[0]!
    if (place.type !== 's3' || place.bucket !== bucket.name) return
    this.#bucket.observers.length = 0
    for (const version of [...this.#bucket.objects.values()].flat())
      this.#checker.stored.remove(version, undefined)
    for (const id of this.owed.keys()) this.owed.set(id, this.#stage.world.nowMs)
    this.#bucket = bucket
  }

  #active(): VolumeRecord[] {
    return this.#cluster.state.volumes.filter(
      one => isActive(one) && this.#volumes.includes(one.id),
    )
  }

  #newName(prefix: string): string {
    return `${prefix}-${++this.#names}`
  }

  async #backUp({ name }: VolumeRecord, full: boolean): Promise<void> {
    const body = { volumes: [name], target, full }
    const { reply } = await this.#call('backup.create_group', { body })
    if (reply) this.manual.add(reply.snapshot)
  }

  /** Adds or replaces the schedule of `volume`, or the named one. */
  async #schedule(volume: VolumeRecord): Promise<void> {
    const { dice, world } = this.#stage
    const every_ms = this.everyMs
    const isFirst = !this.retentions.has(volume.id)
    // A replacement is often the shortest schedule, so that a shorter retention has an effect.
    const isShortest = !isFirst && dice.chance(0.6)
    const draw = (values: number[]) => (isShortest ? 1 : dice.pick(values))
    const [count, keep_min] = [draw([1, 2, 3, 4]), draw([1, 2, 3])]
    const limit = dice.chance(0.3) ? lowLimit : null
    const common = {
      target,
      every_ms,
      keep_min,
      limit,
      full_every_ms: draw([1, 2, 5]) * every_ms,
    }
    const group = dice.chance(0.5)
    const covered = this.#isNamed ? this.#active().filter(one => one.labels.protect) : [volume]
    // The newest of the periods that a schedule keeps has only just begun.
    const wanted = { keepMs: (count - 1) * every_ms, keepMin: keep_min }
    for (const id of this.#isNamed ? this.#volumes : [volume.id]) {
      const settled = this.#settled.get(id)
      if (settled) this.delayed.push({ ...settled, volume: id, untilMs: world.nowMs + delayMs })
      this.#settled.delete(id)
      const all = this.retentions.get(id) ?? []
      const { keepMs, keepMin } = all.findLast(one => one.sinceMs <= world.nowMs) ?? wanted
      const least = {
        keepMs: Math.min(keepMs, wanted.keepMs),
        keepMin: Math.min(keepMin, keep_min),
      }
      this.retentions.set(id, [{ ...least, sinceMs: world.nowMs }])
    }
    const named = {
      name: 'all',
      labels: ['protect'],
      all_projects: false,
      keep: [{ period_ms: every_ms, count }],
      group,
    }
    const own = { volume: volume.name, keep_ms: count * every_ms }
    const { outcome } = await (this.#isNamed
      ? this.#call('named_schedule.set', { body: { ...common, ...named } })
      : this.#call('backup.schedule', { body: { ...common, ...own } }))
    for (const { id } of outcome === 'done' ? covered : []) {
      if (!isFirst) this.retentions.get(id)!.push({ ...wanted, sinceMs: world.nowMs + graceMs })
      if (!this.owed.has(id)) this.owed.set(id, world.nowMs)
    }
  }

  /** Only the removal of a volume's own schedule confirms that it is owed nothing. */
  async #unschedule({ id, name }: VolumeRecord): Promise<void> {
    if (this.#isNamed) await this.#call('named_schedule.remove', { params: { name: 'all' } })
    else {
      this.#endDelays(id)
      await this.#weaken([id], () =>
        this.#call('backup.unschedule', { params: { volume: name, target } }),
      )
    }
  }

  /** Confirms the loss of what no schedule provides. */
  async #release(name: string): Promise<void> {
    const { volumes, documents } = this.#cluster.state
    const volume = volumes.find(one => one.name === name)
    const isScheduled = this.#isNamed
      ? volume?.labels.protect && documents.some(one => one.key === 'schedule/all')
      : documents.some(one => one.key === `schedule/auto-to-${target}/${volume?.id}`)
    if (volume) this.#endDelays(volume.id)
    await this.#weaken(volume && !isScheduled ? [volume.id] : [], () =>
      this.#call('named_schedule.release', { body: { volumes: [name] } }),
    )
  }

  /** Not even an admin can end the delay for locked backups. */
  #endDelays(volume: number): void {
    this.#settled.delete(volume)
    for (const one of this.isLocked ? [] : this.delayed) if (one.volume === volume) one.untilMs = 0
  }

  async #restoreReused(volume: string): Promise<void> {
    const body = { target, volume, name: this.#newName('restored'), dry_run: true }
    const { reply } = await this.#call('backup.restore', { body })
    if (reply) this.#checker.checkHistory(reply.backup, volume)
  }

  /** Sends a request after which `volumes` are owed no backups, unless it is refused. */
  async #weaken(volumes: number[], request: () => Promise<Answer<unknown>>): Promise<void> {
    if ((await request()).outcome !== 'refused') for (const id of volumes) this.owed.delete(id)
  }

  async #restoreNewest(volume: string, dry_run: boolean): Promise<void> {
    const own = this.#checker.stored.all.filter(
      one => one.manifest.volume === volume && one.isIntact,
    )
    const newest = own.sort((one, other) => one.capture.order - other.capture.order).at(-1)
    const name = this.#newName('restored')
    const { reply } = await this.#call('backup.restore', {
      body: { target, volume, name, dry_run },
    })
    if (reply && newest) this.#checker.checkChoice(reply.backup, newest)
  }

  /** Pins a backup, or removes its pin. */
  async #pin(backup: StoredBackup): Promise<void> {
    const pinned = !this.#forgetPins(backup.capture.name)
    const { outcome } = await this.#call('backup.pin', { body: { ...selectorOf(backup), pinned } })
    const isInGroup = ({ capture }: StoredBackup) =>
      capture.name === backup.capture.name && capture.volume !== backup.capture.volume
    if (pinned && outcome === 'done')
      for (const one of [backup, ...this.#checker.stored.all.filter(isInGroup)])
        this.pins.add(describe(one))
  }

  /** A pin is removed from all members of a group. Returns whether there was one. */
  #forgetPins(snapshot: string): boolean {
    const pins = [...this.pins].filter(one => one.endsWith(`@${snapshot}`))
    for (const one of pins) this.pins.delete(one)
    return pins.length > 0
  }

  async #delete(backup: StoredBackup): Promise<void> {
    const deletion = { from: backup, endMs: Infinity }
    this.#deletions.push(deletion)
    await this.#call('backup.delete', { body: selectorOf(backup) })
    deletion.endMs = this.#stage.world.nowMs
  }

  async #verifyPeriodically(): Promise<void> {
    const { world, dice } = this.#stage
    const body = { every_ms: 2 * this.everyMs, restores: dice.chance(0.3) }
    const { outcome } = await this.#call('backup_target.verify', { params: { name: target }, body })
    if (outcome === 'done') this.verification ??= { everyMs: body.every_ms, sinceMs: world.nowMs }
  }
}

function selectorOf({ manifest, capture }: StoredBackup) {
  return { target, volume: manifest.volume, snapshot: capture.name }
}
