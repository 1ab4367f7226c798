// A cluster with one volume and one backup target, for tests that send fixed requests in the simulated world.
import * as assert from 'uvu/assert'
import { Dice } from '../helpers/dice.ts'
import { Stage } from './actors/stage.ts'
import { planOf } from './plan.ts'
import { SimBucket } from './world/bucket.ts'
import { installSandbox } from './world/sandbox.ts'
import { World } from './world/world.ts'

const dayMs = 86_400_000

/** The volume and the target that `Site.setUp` creates. */
export const job = { volume: 'db', target: 'vault' }

/** A cluster with one volume and one target. */
export class Site {
  readonly world = new World(
    1,
    Date.UTC(2030, 0, 1, 12),
    process.env.SHOAL_TRACE ? console.log : null,
  )
  readonly stage = new Stage(this.world, planOf(1, { with: ['only'], rounds: 0 }), new Dice(1))
  readonly cluster = this.stage.addCluster('a')
  readonly bucket = new SimBucket(this.world, 'vault', true)

  async setUp(lock_ms: number | null): Promise<void> {
    const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    const body = { name: 'vault', url: 's3://vault', key: null, encrypt: false, lock_ms, ...access }
    await this.stage.require(this.cluster, 'backup_target.add', { body })
    await this.stage.createVolume(this.cluster, 'db', {})
  }

  /** Attaches `db` once, because a volume that has never had a head needs no cut. */
  useVolume(): void {
    const { cluster } = this
    const record = () => cluster.state.volumes[0]!
    const place = { volume: record().id, peer: cluster.state.voters[0]! }
    const options = { via: 'ublk', read_only: false, queues: 1, takeover: null } as const
    cluster.commit({ type: 'attach', ...place, ...options }, 'client')
    const { generation } = record().attachments[0]!
    const owner = { ...place, process: '0'.repeat(32) }
    cluster.commit({ type: 'take_head', ...owner, generation, expected: 0, basis: 'free' }, 'data')
    cluster.commit({ type: 'release_head', ...owner, head_epoch: 1 }, 'data')
    cluster.commit({ type: 'detach', ...place, generation }, 'client')
  }

  async schedule(keepDays: number): Promise<void> {
    const body = { ...job, every_ms: dayMs, keep_ms: keepDays * dayMs, keep_min: 1 }
    await this.stage.require(this.cluster, 'backup.schedule', { body })
    await this.world.settle()
  }

  async pass(days: number): Promise<void> {
    for (let day = 0; day < days; day++) await this.world.pass(dayMs)
  }

  list() {
    return this.stage.require(this.cluster, 'backup.list', { params: { name: 'vault' } })
  }

  async codes(): Promise<string[]> {
    return (await this.stage.status(this.cluster))!.reasons.map(one => one.code)
  }
}

/** Runs `script` in a new world. It fails if the script throws, or if a checker finds a violation. */
export async function simulate(script: (site: Site) => Promise<void>): Promise<void> {
  installSandbox()
  const site = new Site()
  const { outside, scheduler } = site.world
  const errors: unknown[] = []
  const fail = (thrown: unknown) => {
    errors.push(thrown)
    scheduler.stop()
  }
  outside.after(0, () => void script(site).then(() => scheduler.stop(), fail))
  await scheduler.run(fail)
  if (errors.length > 0) throw errors[0]
  assert.equal(site.world.violation, null)
}

/** Puts a new cluster at the level of release 3.0. */
export async function useLevel5({ cluster, world }: Site): Promise<void> {
  cluster.state = { ...cluster.state, level: 5 }
  await world.pass(0)
}
