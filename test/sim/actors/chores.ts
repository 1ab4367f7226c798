// A second operator, who administers the cluster while the workload runs. Each chore creates spare objects,
// changes them and removes them again. The promises of the workload must hold meanwhile.
import type { Dice } from '../../helpers/dice.ts'
import { SimBucket } from '../world/bucket.ts'
import type { Cluster } from '../world/cluster.ts'
import { blockBytes, volumeBlocks } from '../world/storage.ts'
import type { Answer, BoundCall, Stage } from './stage.ts'

type Request = () => Promise<Answer<unknown>>
/** A routine job of the operator: its requests, and those that remove what they may have created. */
type Chore = { work: Request[]; cleanup: Request[] }

const size = volumeBlocks * blockBytes
const decadeMs = 3_650 * 86_400_000

/** The feature `chores`. It owns the cleanups that a fault has prevented. */
export class Chores {
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #dice: Dice
  #unfinished: Request[] = []
  #names = 0

  constructor(stage: Stage, cluster: Cluster) {
    this.#stage = stage
    this.#cluster = cluster
    this.#dice = stage.dice.fork()
  }

  async playRound(): Promise<void> {
    if (this.#dice.chance(0.4)) return
    const name = `spare-${++this.#names}`
    const { work, cleanup } = this.#dice.pick([...this.#ofStorage(name), ...this.#ofAccess(name)])
    for (const request of work) if ((await request()).outcome !== 'done') break
    this.#unfinished.push(...cleanup)
    await this.cleanUp()
  }

  async cleanUp(): Promise<void> {
    for (const request of this.#unfinished.splice(0)) {
      const answer = await request()
      if (answer.outcome !== 'done' && answer.error.code !== 'not_found')
        this.#unfinished.push(request)
    }
  }

  #ofStorage(name: string): Chore[] {
    const [call, params] = [this.#call, { name }]
    const settings = { compress: true, cache: true, iops_max: 1_000 }
    const create = () => call('volume.create', { body: { name, size } })
    const purge = () => call('volume.delete', { params, query: { purge: true } })
    const placement = { copies: 3, reads: 'confirmed' }
    const change = (change: object) =>
      call('placement.change', { body: { change: change as never } })
    const task = { id: 'rebalance' }
    return [
      {
        work: [
          create,
          () => call('volume.set', { params, body: { ...settings, protect: true } }),
          () => call('volume.resize', { params, body: { size: 2 * size } }),
        ],
        cleanup: [() => call('volume.set', { params, body: { protect: false } }), purge],
      },
      {
        work: [
          create,
          () => call('snapshot.create', { body: { snapshots: [`${name}@kept`] } }),
          () => call('volume.delete', { params, query: { keep_snapshots: true } }),
          () => call('volume.restore', { params }),
        ],
        cleanup: [purge],
      },
      {
        work: [
          () => call('policy.create', { body: { name, copies: 1, pg_count: 1 } }),
          () => change({ type: 'policy_set', policy: name, change: placement }),
          () => call('policy.set', { params, body: settings }),
          () => change({ type: 'policy_set', policy: name, change: { follows_disks: true } }),
        ],
        cleanup: [() => call('policy.delete', { params })],
      },
      {
        work: [
          () => change({ type: 'disk_set', disk: 1, labels: [name] }),
          () => call('task.set', { params: task, body: { total: 4, disk_rate: 2 ** 26 } }),
        ],
        cleanup: [],
      },
    ]
  }

  #ofAccess(name: string): Chore[] {
    const [call, params] = [this.#call, { name }]
    const initiators = [`iqn.2030-01.test:${name}`]
    const account = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    const addTarget = () => {
      const bucket = new SimBucket(this.#stage.world, name, false)
      return call('backup_target.add', {
        body: { name, url: `s3://${bucket.name}`, encrypt: false, ...account },
      })
    }
    return [
      {
        work: [
          () => call('token.create', { body: { name, role: 'viewer', ttl_ms: decadeMs / 2 } }),
          () => call('token.renew', { params, body: { ttl_ms: decadeMs } }),
        ],
        cleanup: [() => call('token.revoke', { params })],
      },
      {
        work: [
          () =>
            call('host.create', {
              body: { name, initiators, chap: 'none', networks: ['10.0.0.0/8'] },
            }),
          () => call('host.set', { params, body: { networks: ['10.0.0.0/24'] } }),
        ],
        cleanup: [() => call('host.delete', { params })],
      },
      {
        work: [
          () => call('alert.add_target', { body: { name, webhook: 'http://alerts.test/' } }),
          () => call('alert.silence', { body: { for_ms: 1_000 } }),
        ],
        cleanup: [() => call('alert.remove_target', { params })],
      },
      { work: [addTarget], cleanup: [() => call('backup_target.remove', { params })] },
    ]
  }

  readonly #call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)
}
