// Scrubs of volumes and checks of disks: asked of the data process, read off the cluster's events.
import { type Damage, damageOf } from '../cluster/health/lost-blocks.ts'
import { resultsOf, type ScrubResult } from '../cluster/health/scrub-events.ts'
import type { RunningScrub } from '../cluster/tasks/scrub-tasks.ts'
import { ShoalError } from '../common/errors.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { LocalDisk } from '../data/protocol.ts'
import { type DiskRecord, peerName } from '../data/state.ts'
import { type ScrubView, scrubOf } from './scrub-view.ts'
import { findVolume } from './volumes.ts'

export interface CheckView {
  /** Number of the check; the newest scrub of any kind while one runs. */
  id: number | null
  running: {
    done: number
    total: number
    bad_blocks: number
    /** Seconds. */
    eta_s: number | null
  } | null
  result: ScrubResult | null
}

export class Scrubs {
  readonly #cluster: ClusterPort
  readonly #running: () => Promise<readonly RunningScrub[]>

  /** `running`: of the whole cluster, as far as the peers told. */
  constructor(cluster: ClusterPort, running: () => Promise<readonly RunningScrub[]>) {
    this.#cluster = cluster
    this.#running = running
  }

  async start(name: string): Promise<ScrubView> {
    const { scrub } = await this.#cluster.data.request('volume.scrub', { volume: name })
    this.#cluster.invalidate()
    const view = await this.show(name, scrub)
    if (view) return view
    throw new ShoalError('internal', `scrub ${scrub} of ${name} is not known`)
  }

  async show(name: string, id: number | null): Promise<ScrubView | null> {
    const [state, running] = await Promise.all([this.#cluster.state(), this.#running()])
    return scrubOf(state, findVolume(state, name), { id, running })
  }

  async damage(name: string): Promise<Damage> {
    const state = await this.#cluster.state()
    return damageOf(state, findVolume(state, name))
  }

  async checkDisk(disk: number): Promise<CheckView> {
    await this.#localDisk(disk)
    const { scrub } = await this.#cluster.data.request('disk.check', { disk_id: disk })
    return { id: scrub, running: null, result: null }
  }

  /** Of the check of this number; `null`: of whatever runs. */
  async checked(disk: number, id: number | null): Promise<CheckView> {
    const { scrub, checks } = await this.#localDisk(disk)
    // READ ONLY NOW: what the data process does not name any more was known to the cluster before.
    this.#cluster.invalidate()
    const state = await this.#cluster.state()
    const result = id === null ? null : (resultsOf(state, id).get(disk) ?? null)
    if (id !== null && !result && !checks.includes(id)) throw withoutResult(disk, id)
    if (!scrub) return { id, running: null, result }
    const { order, done, total, bad_blocks, eta_s } = scrub
    return { id: id ?? order, running: { done, total, bad_blocks, eta_s }, result }
  }

  /** A disk is read by the peer that holds it. */
  async #localDisk(id: number): Promise<LocalDisk> {
    const [state, local] = await Promise.all([
      this.#cluster.state(),
      this.#cluster.data.request('disk.list', {}),
    ])
    const disk: DiskRecord | undefined = state.disks.find(one => one.id === id)
    if (!disk) {
      throw new ShoalError('not_found', `there is no disk ${id}`, {
        next: 'shoal disk list names them all',
      })
    }
    const here = local.find(one => one.disk_id === id)
    if (here) return here
    const holder = peerName(state, disk.peer)
    throw new ShoalError('refused', `disk ${id} is on ${holder}`, {
      next: `on ${holder}: shoal disk check ${id}`,
    })
  }
}

/** The cluster keeps its newest events alone, and a disk that is opened again has forgotten its checks. */
function withoutResult(disk: number, id: number): ShoalError {
  return new ShoalError('not_found', `check ${id} of disk ${disk} has no result and does not run`, {
    why: 'the disk failed or was opened anew meanwhile, or the check ended long ago',
    next: `begin anew: shoal disk check ${disk} --wait`,
  })
}
