// A tenant with a token for one project. It sends several requests at once, to different peers, about its
// own volumes and about the operator's. The promises to the operator must hold whatever it does.
import { isIntact, snapshotsOf } from '../../../src/data/state.ts'
import type { Dice } from '../../helpers/dice.ts'
import { checkProject } from '../checks/projects.ts'
import type { Cluster } from '../world/cluster.ts'
import { blockBytes, volumeBlocks } from '../world/storage.ts'
import type { BoundCall, Remedy, Stage } from './stage.ts'

const prefix = 'team-'
const dayMs = 86_400_000

/** The feature `tenant`. */
export class Tenant {
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #dice: Dice
  readonly #guestDice: Dice
  readonly #project = { name: 'team', prefix, volumes_max: 2, snapshots_max: 2 }
  #token = ''
  #names = 0

  constructor(stage: Stage, cluster: Cluster) {
    this.#stage = stage
    this.#cluster = cluster
    this.#dice = stage.dice.fork()
    this.#guestDice = this.#dice.fork()
    cluster.observers.push(({ after }) => checkProject(stage.world, after, this.#project))
  }

  async setUp(): Promise<void> {
    const stage = this.#stage
    await stage.require(this.#cluster, 'project.create', { body: this.#project })
    const ttl_ms = 3_650 * 86_400_000
    const body = { name: 'tenant', role: 'operator', project: 'team', ttl_ms } as const
    this.#token = (await stage.require(this.#cluster, 'token.create', { body })).token
  }

  async playRound(): Promise<void> {
    const dice = this.#dice
    const isBurst = dice.chance(0.2)
    const length = isBurst ? 3 : dice.pick([0, 0, 1, 3])
    const requests = Array.from({ length }, () => this.#draw(isBurst))
    await Promise.all(requests.map(request => request()))
    if (this.#guestDice.chance(0.15)) await this.#hostGuest()
  }

  /** One operator deletes a project while another gives it a schedule. */
  async #hostGuest(): Promise<void> {
    const call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)
    const params = { name: 'guest' }
    const timing = { every_ms: dayMs, keep: [{ period_ms: dayMs, count: 1 }] }
    await call('project.create', { body: params })
    await Promise.all([
      call('named_schedule.set', { body: { ...params, project: 'guest', ...timing } }),
      call('project.delete', { params }),
    ])
    await call('named_schedule.remove', { params })
  }

  /** The operator raises the limit that a schedule has reached. */
  remedies(): Remedy[] {
    const raise = () => {
      this.#project.snapshots_max += 10
      const body = { snapshots_max: this.#project.snapshots_max }
      return this.#stage.call(this.#cluster, 'project.set', { params: { name: 'team' }, body })
    }
    return [[/shoal project set team --snapshots-max/, raise]]
  }

  #draw(isCreation: boolean): () => Promise<unknown> {
    const dice = this.#dice
    const volume = dice.pick(this.#cluster.state.volumes.filter(isIntact))
    const fresh = `${prefix}${++this.#names}`
    const labels: Record<string, string> = dice.chance(0.5) ? { protect: 'yes' } : {}
    const create = () =>
      this.#call('volume.create', {
        body: { name: fresh, size: volumeBlocks * blockBytes, labels },
      })
    if (!volume || isCreation || dice.chance(0.3)) return create
    const params = { name: volume.name }
    const snapshot = dice.pick(snapshotsOf(volume))
    const deleteSnapshot = () => {
      if (snapshot && volume.name.startsWith(prefix)) this.#stage.released.add(snapshot.id)
      return this.#call('snapshot.delete', {
        body: { snapshots: [`${volume.name}@${snapshot?.name}`] },
      })
    }
    const request = dice.pick([
      () => this.#call('snapshot.create', { body: { snapshots: [`${volume.name}@${fresh}`] } }),
      () => this.#call('volume.label', { params, body: { labels: { protect: null, ...labels } } }),
      () => this.#call('volume.rename', { params, body: { name: fresh } }),
      () => this.#call('volume.delete', { params }),
      deleteSnapshot,
    ])
    return async () => {
      if ((await request()).outcome === 'done' && !volume.name.startsWith(prefix))
        this.#stage.world.fail('tenant-escapes', `the tenant has changed ${volume.name}`)
    }
  }

  readonly #call: BoundCall = (name, input) =>
    this.#stage.call(this.#cluster, name, input, this.#token)
}
