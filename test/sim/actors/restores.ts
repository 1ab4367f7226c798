// The operator of a group of two volumes with a schedule, who restores them while applications use them. It
// moves those applications, cancels and resumes the restores, and meets parts that are damaged for a while.

import { isActive, type VolumeRecord } from '../../../src/data/state.ts'
import { FillChecker } from '../checks/fills.ts'
import { deadlineMs } from '../checks/ledger.ts'
import { StoredBackups } from '../checks/stored-backups.ts'
import { SimBucket, type Version } from '../world/bucket.ts'
import type { Cluster } from '../world/cluster.ts'
import { volumeBlocks } from '../world/storage.ts'
import { recoverCluster } from './losses.ts'
import type { BoundCall, Remedy, Stage, Workload } from './stage.ts'
import { VolumeClients } from './volume-clients.ts'

const target = 'vault'
const members = ['data', 'log']
/** A limit in bytes per second with which each block becomes a part. */
const lowLimit = 2 ** 19
/** The number of volumes beyond which the operator deletes the restored ones. */
const volumesMax = 4
/** Without a fault, a request that waits for a restore is answered within this time. */
const answerMsMax = 60_000

/** The workload `restores`. */
export class Restores implements Workload {
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #bucket: SimBucket
  readonly #stored: StoredBackups
  readonly #checker: FillChecker
  readonly #clients: VolumeClients
  /** The parts that are damaged at present, each with its intact version. */
  readonly #damaged = new Map<string, Version>()
  #names = 0
  /** The values of the applications are above those of `Stage.write`. */
  #lastValue = 1_000

  constructor(stage: Stage) {
    const { world, ledger } = stage
    this.#stage = stage
    this.#cluster = stage.addCluster('a')
    this.#bucket = new SimBucket(world, target, false)
    this.#stored = new StoredBackups(world, ledger)
    this.#checker = new FillChecker(world, this.#stored)
    this.#clients = new VolumeClients(this.#cluster, (...all) => this.#checker.followWrite(...all))
    this.#cluster.observers.push(commit => this.#checker.followCommit(this.#cluster, commit))
    this.#bucket.observers.push((version, change) => {
      if (change === 'added') return void this.#stored.add(version)
      const intact = this.#damaged.get(version.key)
      this.#damaged.delete(version.key)
      this.#checker.followDeletion(this.#stored.remove(intact ?? version, undefined))
    })
  }

  async setUp(): Promise<void> {
    const [stage, cluster] = [this.#stage, this.#cluster]
    const { dice, plan, world } = stage
    const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    const body = { name: target, url: `s3://${target}`, key: null, encrypt: false, ...access }
    await stage.require(cluster, 'backup_target.add', { body })
    for (const name of members) await stage.createVolume(cluster, name, { app: 'shop' })
    const every_ms = plan.periodMs
    const times = { every_ms, keep: [{ period_ms: every_ms, count: 3 }], keep_min: 2 }
    const parts = { full_every_ms: 4 * every_ms, limit: dice.chance(0.7) ? lowLimit : null }
    await stage.require(cluster, 'named_schedule.set', {
      body: { name: 'shop', labels: ['app'], target, group: true, ...times, ...parts },
    })
    await world.settle()
    stage.writeAll()
    await world.pass(every_ms)
  }

  beginRound(): void {
    const { dice } = this.#stage
    if (dice.chance(0.7)) this.#repairParts()
    for (const { id } of this.#volumes()) if (dice.chance(0.5)) this.#clients.detach(id)
    this.#stage.writeAll()
  }

  actions() {
    const restore = async () => {
      await this.#restore()
      await this.#useVolumes()
    }
    return [restore, restore, restore, () => this.#useVolumes()]
  }

  remedies(): Remedy[] {
    const verify = async () => {
      this.#repairParts()
      const { reply = [] } = await this.#call('backup.list', { params: { name: target } })
      for (const { volume, snapshot } of reply)
        await this.#call('backup.verify', { body: { target, volume, snapshot } })
    }
    const resume = async (_: Cluster, name: string) => {
      this.#repairParts()
      const volume = this.#volumes().find(one => one.name === name)
      if (volume) await this.#resume(volume, this.#checker.backupOf(volume.id)?.isIntact === false)
    }
    return [
      [/shoal backup verify vault/, verify],
      [/shoal backup restore ([\w-]+) --resume/, resume],
      [
        /shoal backup cancel ([\w-]+)/,
        (_, volume) => this.#call('backup.cancel', { body: { volume } }),
      ],
    ]
  }

  /** A restore on demand does not end by itself, and its volume gets no backups until it does. */
  checkPromises(): void {
    const { world, plan } = this.#stage
    for (const { id, name, fill } of this.#volumes().filter(one => members.includes(one.name))) {
      const newest = this.#stored.all.findLast(one => one.capture.volume === id)!
      if (fill?.is_on_demand && newest.capture.takenMs < world.nowMs - deadlineMs(plan.periodMs))
        world.fail('backup-owed', `${name} has had no backup since ${newest.capture.name}`)
    }
  }

  /** Reads a block of each volume that still depends on its backup. */
  async drill(): Promise<void> {
    const { world, dice } = this.#stage
    this.#repairParts()
    this.#cluster.ioMsMax = 10
    for (const { id: volume, fill, attachments } of this.#volumes()) {
      if (fill && attachments.length === 0) this.#clients.attach(volume, this.#anyPeer())
      this.#clients.submit({ volume, index: dice.below(volumeBlocks) })
    }
    const endMs = world.nowMs + answerMsMax
    while (this.#clients.waiting.length > 0 && world.nowMs < endMs) await world.outside.sleep(500)
    const [left] = this.#clients.waiting
    if (left) world.fail('request-owed', `${JSON.stringify(left)} is not answered`)
    await world.settle()
  }

  async #restore(): Promise<void> {
    const { dice } = this.#stage
    const backup = dice.pick(this.#stored.all.filter(one => one.isIntact))
    if (!backup) return
    await this.#makeRoom()
    const { volume } = backup.manifest
    const selector = { target, volume, snapshot: backup.capture.name }
    const [rollback, suffix] = [dice.chance(0.6), `-${++this.#names}`]
    if (rollback) for (const { id } of this.#volumes().slice(0, 2)) this.#clients.detach(id)
    if (dice.chance(0.25)) this.#damagePart()
    // Otherwise the restore of four blocks would end before anything else happens.
    this.#cluster.ioMsMax = dice.pick([100, 1_000, 2_500])
    if (dice.chance(0.5)) {
      const body = { ...selector, ...(rollback ? { rollback } : { suffix }) }
      return void (await this.#call('backup.restore_group', { body }))
    }
    const name = rollback ? volume : volume + suffix
    const on_demand = dice.chance(0.3)
    await this.#call('backup.restore', { body: { ...selector, name, rollback, on_demand } })
  }

  /** Takes some steps with the volumes that are being restored, while their restores run. */
  async #useVolumes(): Promise<void> {
    const { dice, world } = this.#stage
    for (let count = dice.between(3, 12); count > 0; count--) {
      await world.outside.sleep(dice.below(dice.pick([50, 1_500])))
      const volume = dice.pick(this.#volumes().filter(one => one.fill))
      if (volume) await dice.pick(this.#stepsWith(volume))()
    }
  }

  #stepsWith(volume: VolumeRecord): (() => unknown)[] {
    const { dice } = this.#stage
    const { id, name, attachments } = volume
    const move = () => this.#clients.attach(id, this.#anyPeer())
    const request = () => {
      if (attachments.length === 0) move()
      const value = dice.chance(0.6) ? ++this.#lastValue : undefined
      this.#clients.submit({ volume: id, index: dice.below(volumeBlocks), value })
    }
    const cancel = () => this.#call('backup.cancel', { body: { volume: name } })
    const resume = () => this.#resume(volume, dice.chance(0.2))
    const recover = () => this.#cluster.leader && recoverCluster(this.#cluster)
    return [
      ...[request, request, request, request, cancel, cancel, resume, resume],
      ...[move, () => this.#clients.detach(id)],
      ...(this.#stage.has('losses') && dice.chance(0.3) ? [recover] : []),
    ]
  }

  async #resume({ id, name }: VolumeRecord, skip_damaged: boolean): Promise<void> {
    const volume = this.#checker.backupOf(id)?.manifest.volume ?? name
    await this.#call('backup.restore', {
      body: { target, volume, name, resume: true, skip_damaged },
    })
  }

  async #makeRoom(): Promise<void> {
    const volumes = this.#volumes()
    for (const { id, name } of volumes.length > volumesMax ? volumes.slice(members.length) : []) {
      this.#clients.detach(id)
      await this.#call('volume.delete', { params: { name } })
    }
  }

  /** Corrupts a part without changing its size, so that only a download shows it. */
  #damagePart(): void {
    const { objects } = this.#bucket
    const keys = [...objects.keys()].filter(key => key.startsWith('data/'))
    const key = this.#stage.dice.pick(keys.filter(one => !this.#damaged.has(one)))
    if (key === undefined) return
    const version = objects.get(key)![0]!
    this.#stage.world.trace('fault', () => `${key} is damaged`)
    this.#damaged.set(key, version)
    objects.set(key, [{ ...version, body: '#'.repeat(version.body!.length) }])
  }

  #repairParts(): void {
    for (const [key, version] of this.#damaged) this.#bucket.objects.set(key, [version])
    this.#damaged.clear()
  }

  #anyPeer(): number {
    return this.#stage.dice.pick(this.#cluster.peers).id
  }

  /** Returns the members of the group, and then the volumes that were restored from their backups. */
  #volumes(): VolumeRecord[] {
    const isOwn = ({ name }: VolumeRecord) => members.includes(name.split('-')[0]!)
    return this.#cluster.state.volumes.filter(one => isActive(one) && isOwn(one))
  }

  readonly #call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)
}
