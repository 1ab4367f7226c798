// The operator of an image, and a customer who clones it with the token of a project. One schedule backs
// all of them up to one target. At the end, every listed backup is restored, also by another cluster.

import { isActive, snapshotsOf, type VolumeRecord } from '../../../src/data/state.ts'
import { describe } from '../checks/backups.ts'
import { StoredBackups } from '../checks/stored-backups.ts'
import { whyUnrestored } from '../checks/tasks.ts'
import { type Change, SimBucket, type Version } from '../world/bucket.ts'
import { type Cluster, type Commit, completedRestores } from '../world/cluster.ts'
import { ageKey } from './backups.ts'
import type { BoundCall, Remedy, Stage, Workload } from './stage.ts'

const target = 'vault'
const clonesMax = 4
/** The most backups that the drill restores in each cluster. */
const drillsMax = 6

/** The workload `clones`. */
export class Clones implements Workload {
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #stored: StoredBackups
  readonly #isLocked: boolean
  readonly #hasKey: boolean
  #token = ''
  #names = 0

  constructor(stage: Stage) {
    const { world, dice, ledger } = stage
    this.#stage = stage
    this.#isLocked = dice.chance(0.3)
    this.#hasKey = dice.chance(0.5)
    this.#stored = new StoredBackups(world, ledger)
    this.#cluster = this.#addCluster('a')
    const bucket = new SimBucket(world, target, this.#isLocked)
    bucket.observers.push((...change) => this.#followBucket(...change))
  }

  async setUp(): Promise<void> {
    const [stage, cluster] = [this.#stage, this.#cluster]
    const every_ms = stage.plan.periodMs
    await this.#addTarget(cluster, this.#isLocked ? 3 * every_ms : null)
    await stage.createVolume(cluster, 'image', { saved: 'yes' })
    await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['image@v0'] } })
    const project = { name: 'shop', targets: [target], images: ['image@v0'] }
    await stage.require(cluster, 'project.create', { body: project })
    const token = { name: 'shop', role: 'operator', project: 'shop', ttl_ms: 3e11 } as const
    this.#token = (await stage.require(cluster, 'token.create', { body: token })).token
    await this.#clone('image@v0')
    const times = { every_ms, keep: [{ period_ms: every_ms, count: 2 }], keep_min: 1 }
    const selection = { name: 'all', labels: ['saved'], all_projects: true }
    const full_every_ms = stage.dice.pick([1, 2, 9]) * every_ms
    await stage.require(cluster, 'named_schedule.set', {
      body: { ...selection, ...times, target, full_every_ms },
    })
  }

  beginRound(): void {
    const stage = this.#stage
    for (const volume of this.#cluster.state.volumes)
      if (stage.dice.chance(volume.name === 'image' ? 0.3 : 0.6)) stage.write(this.#cluster, volume)
  }

  actions() {
    const { dice } = this.#stage
    const volumes = this.#cluster.state.volumes.filter(isActive)
    const clone = dice.pick(volumes.filter(one => one.name.startsWith('shop-')))
    const versions = snapshotsOf(volumes[0]!).filter(one => /^v\d/.test(one.name))
    const backup = dice.pick(this.#stored.all.filter(one => one.isIntact))
    const selector = backup && {
      target,
      volume: backup.manifest.volume,
      snapshot: backup.capture.name,
    }
    const cloneImage = () => this.#clone(`image@${dice.pick(versions)?.name}`)
    return [
      cloneImage,
      cloneImage,
      () => this.#publish(versions.map(one => one.name)),
      ...(clone ? this.#actionsOn(clone) : []),
      ...(selector
        ? [
            () => this.#call('backup.delete', { body: selector }),
            () =>
              this.#asCustomer('backup.restore', { body: { ...selector, name: this.#newName() } }),
            () =>
              this.#asCustomer('backup.restore', {
                body: { ...selector, name: selector.volume, rollback: true },
              }),
          ]
        : []),
    ]
  }

  #actionsOn({ name }: VolumeRecord) {
    const cloneClone = async () => {
      const snapshot = `${name}@${this.#newName()}`
      await this.#asCustomer('snapshot.create', { body: { snapshots: [snapshot] } })
      await this.#asCustomer('backup.create', { body: { volume: name, target } })
      await this.#clone(snapshot)
    }
    return [cloneClone, () => this.#asCustomer('volume.delete', { params: { name } })]
  }

  remedies(): Remedy[] {
    const verify = async () => {
      const { reply = [] } = await this.#call('backup.list', { params: { name: target } })
      for (const { volume, snapshot } of reply)
        await this.#call('backup.verify', { body: { target, volume, snapshot } })
    }
    return [
      [/shoal backup verify vault/, verify],
      [
        /shoal backup create ([\w-]+)/,
        (_, volume) => this.#call('backup.create', { body: { volume, target } }),
      ],
      [
        /shoal backup cancel ([\w-]+)/,
        (_, volume) => this.#call('backup.cancel', { body: { volume } }),
      ],
      [
        /shoal schedule release ([\w~-]+)/,
        (_, name) => this.#call('named_schedule.release', { body: { volumes: [name] } }),
      ],
    ]
  }

  /** Every object of a scheduled volume's newest backup is locked, including those of its image. */
  checkPromises({ state }: Cluster): void {
    const { world } = this.#stage
    if (!this.#isLocked) return
    for (const { id } of state.volumes.filter(one => isActive(one) && one.labels.saved)) {
      const newest = this.#stored.all.findLast(one => one.capture.volume === id)
      const isRecent = newest && world.nowMs - newest.capture.takenMs < this.#stage.plan.periodMs
      if (isRecent && newest.isIntact && this.#stored.lockEndMs(newest) <= world.nowMs)
        world.fail('backup-unlocked', `${describe(newest)} needs objects that are not locked`)
    }
  }

  async drill(): Promise<void> {
    await this.#restoreListed(this.#cluster)
    if (!this.#stage.dice.chance(0.3)) return
    const other = this.#addCluster('b')
    await this.#addTarget(other, null)
    await this.#stage.world.settle()
    await this.#restoreListed(other)
    for (const peer of other.peers) peer.setPowered(false)
    this.#stage.world.clusters.pop()
  }

  async #restoreListed(cluster: Cluster): Promise<void> {
    const stage = this.#stage
    const { reply = [] } = await stage.call(cluster, 'backup.list', { params: { name: target } })
    const ofClones = reply.filter(one => one.builds_on !== null)
    for (const { volume, snapshot, name: backup } of ofClones.slice(-drillsMax)) {
      const name = `drill-${++this.#names}`
      const answer = await stage.call(cluster, 'backup.restore', {
        body: { target, volume, snapshot, name },
      })
      await stage.world.settle()
      const why =
        answer.outcome === 'done' ? whyUnrestored(cluster, answer.reply) : answer.error.message
      const isListed = this.#stored.all.some(
        one => backup.endsWith(describe(one)) && this.#stored.isListed(one),
      )
      if (why && isListed)
        stage.world.fail('unrestorable', `${backup} is listed, but is not restored: ${why}`)
    }
  }

  #followBucket(version: Version, change: Change): void {
    const added = change === 'added' ? this.#stored.add(version) : undefined
    const broken =
      change === 'added' ? [added ?? []].flat() : this.#stored.remove(version, undefined)
    const orphan = broken.find(
      one => !one.isIntact && one.manifest.image && this.#stored.isListed(one),
    )
    if (orphan)
      this.#stage.world.fail('image-deleted', `${describe(orphan)} is listed, but lacks its base`)
  }

  #followCommit(cluster: Cluster, commit: Commit): void {
    for (const { id } of completedRestores(commit)) this.#checkRestored(cluster, id, commit)
  }

  #checkRestored(cluster: Cluster, id: number, { before, after }: Commit): void {
    const { source } = before.sites.restores.find(one => one.volume === id)!
    const volume = after.volumes.find(one => one.id === id)!
    const content = cluster.storage.content(after, volume)
    const { capture } = this.#stored.all.find(
      one => one.capture.name === source.snapshot && one.manifest.volume === source.volume,
    )!
    const { world } = this.#stage
    if (content !== capture.content)
      world.fail('restore-differs', `${volume.name} has ${content} instead of ${capture.content}`)
    if (volume.name.startsWith('shop-') && !source.volume.startsWith('shop-'))
      world.fail('tenant-escapes', `the customer has restored a backup of ${source.volume}`)
  }

  #addCluster(name: string): Cluster {
    const cluster = this.#stage.addCluster(name)
    cluster.observers.push(commit => this.#followCommit(cluster, commit))
    return cluster
  }

  async #addTarget(cluster: Cluster, lock_ms: number | null): Promise<void> {
    const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    const keys = { key: this.#hasKey ? ageKey : null, encrypt: this.#hasKey }
    const body = { name: target, url: `s3://${target}`, ...keys, lock_ms, ...access }
    await this.#stage.require(cluster, 'backup_target.add', { body })
  }

  /** The operator changes the image, and offers the result as a further version. */
  async #publish(versions: string[]): Promise<void> {
    const name = `v${++this.#names}`
    this.#stage.write(this.#cluster, this.#cluster.state.volumes[0]!)
    await this.#call('snapshot.create', { body: { snapshots: [`image@${name}`] } })
    const images = [...versions, name].map(one => `image@${one}`)
    await this.#call('project.set', { params: { name: 'shop' }, body: { images } })
  }

  async #clone(snapshot: string): Promise<void> {
    const clones = this.#cluster.state.volumes.filter(one => isActive(one) && one.labels.saved)
    if (clones.length > clonesMax) return
    const body = { names: [this.#newName()], labels: { saved: 'yes' } }
    await this.#asCustomer('volume.clone', { params: { name: snapshot }, body })
  }

  #newName(): string {
    return `shop-${++this.#names}`
  }

  readonly #call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)
  readonly #asCustomer: BoundCall = (name, input) =>
    this.#stage.call(this.#cluster, name, input, this.#token)
}
