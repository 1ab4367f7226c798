// Implements `shoal volume scrub` and `shoal disk scrub`. The data process performs them; this
// service starts them and reads the results from the cluster state.

import type { Static } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { LocalDisk } from '../../data/protocol.ts'
import { type ClusterState, type DiskRecord, peerName, pgsOf } from '../../data/state.ts'
import type { Commit } from '../../data/transaction.ts'
import { LossRecorder } from '../../state/documents/accepted-loss.ts'
import { newTaskId, startTask, tasksOfKind } from '../../state/documents/tasks.ts'
import { findIntactVolume } from '../../state/lookups.ts'
import { isScrubPaused, type RunningScrub } from '../cluster/tasks/scrub-tasks.ts'
import { type Damage, damageOf } from './health/lost-blocks.ts'
import { type LostRanges, lostRangesOf } from './health/lost-ranges.ts'
import type { Starter } from './rewrite-tasks.ts'
import type { CheckSchema } from './schemas.ts'
import { volumeScrubTask } from './scrub-task.ts'
import { inheritedPolicies, type ScrubView, scrubOf } from './scrub-view.ts'

/** The state of a disk check. `done` and `total` are bytes. */
export type CheckView = Static<typeof CheckSchema>

/** The scrub service. Its methods throw `not_found` for an unknown volume or disk. */
export class Scrubs {
  readonly #cluster: ClusterPort
  readonly #running: () => Promise<readonly RunningScrub[]>

  /**
   * Creates the service that starts and lists scrubs. `running` returns the scrubs that are
   * reported as running anywhere in the cluster.
   */
  constructor(cluster: ClusterPort, running: () => Promise<readonly RunningScrub[]>) {
    this.#cluster = cluster
    this.#running = running
  }

  /** Requests a scrub of the named volume, and returns without waiting for it. */
  start(name: string, starter: Starter): Promise<ScrubView> {
    const id = newTaskId(`scrub-volume-${name}`)
    return this.#cluster.change(state => {
      const volume = findIntactVolume(state, name)
      const policies = [volume.policy, ...inheritedPolicies(state, volume)]
      const members = policies.flatMap(policy => pgsOf(state, policy)).flatMap(pg => pg.in_sync)
      refusePaused(state, new Set(members))
      // No guard covers the scrubs. Reading their tasks repeats this if another scrub starts first.
      tasksOfKind(state, volumeScrubTask.name)
      const after = state.scrubs.findLast(one => one.volume === volume.id)?.id ?? 0
      const task = {
        id,
        kind: volumeScrubTask,
        title: `the scrub of ${name}`,
        destinations: [],
        ...starter,
      }
      return {
        writes: [
          { type: 'request_scrub', volume: volume.id } as const,
          startTask(state, { ...task, data: { volume: volume.id, after } }),
        ],
        reply: (commit: Commit) => ({
          ...scrubOf(commit.state, volume, { id: null, running: [] })!,
          task: id,
        }),
      }
    })
  }

  async show(name: string, id: number | null): Promise<ScrubView | null> {
    const [state, running] = await Promise.all([this.#cluster.state(), this.#running()])
    return scrubOf(state, findIntactVolume(state, name), { id, running })
  }

  /** Returns the lost blocks of the named volume. */
  async damage(name: string): Promise<Damage & { abandoned: LostRanges }> {
    const state = await this.#cluster.state()
    const volume = findIntactVolume(state, name)
    return { ...damageOf(state, volume), abandoned: lostRangesOf(state, volume) }
  }

  /** Lets the abandoned ranges of the named volume read as if they had never been written. */
  async clearLost(name: string): Promise<null> {
    const { id } = findIntactVolume(await this.#cluster.state(), name)
    await new LossRecorder(this.#cluster).clear(id)
    return null
  }

  /**
   * Starts a check of a whole disk.
   * @throws ShoalError `refused` if the disk is on another peer.
   */
  async checkDisk(disk: number): Promise<CheckView> {
    await this.#localDisk(disk)
    refusePaused(await this.#cluster.state(), [disk])
    const { scrub } = await this.#cluster.data.request('disk.check', { disk_id: disk })
    return { id: scrub, running: null, result: null }
  }

  /**
   * Returns the state of check `id`, or of whichever scrub is running if `id` is null.
   * @throws ShoalError `not_found` if the check is not pending and has no result.
   */
  async checked(disk: number, id: number | null): Promise<CheckView> {
    const { scrub, checks } = await this.#localDisk(disk)
    // Read the state after the disk list. The data process drops a check from its list only once
    // the result is in the cluster state.
    this.#cluster.invalidate()
    const state = await this.#cluster.state()
    const results = [...state.disk_checks, ...state.scrubs.flatMap(one => one.results)]
    const result = results.find(one => one.scrub === id && one.disk === disk)?.result ?? null
    if (id !== null && !result && !checks.includes(id)) throw withoutResult(disk, id)
    if (!scrub) return { id, running: null, result }
    const { order, done, total, bad_blocks, eta_s } = scrub
    return { id: id ?? order, running: { done, total, bad_blocks, eta_s }, result }
  }

  /**
   * Returns a disk of this peer, and refuses any other. Only the peer that holds a disk can check
   * it.
   */
  async #localDisk(id: number): Promise<LocalDisk> {
    const [state, local] = await Promise.all([
      this.#cluster.state(),
      this.#cluster.data.request('disk.list', {}),
    ])
    const disk: DiskRecord | undefined = state.disks.find(one => one.id === id)
    if (!disk) {
      throw new ShoalError('not_found', `disk ${id} does not exist`, {
        next: 'list the disks: shoal disk list',
      })
    }
    const here = local.find(one => one.disk_id === id)
    if (here) return here
    const holder = peerName(state, disk.peer)
    throw new ShoalError('refused', `disk ${id} is on ${holder}`, {
      next: `on ${holder}: shoal disk scrub ${id}`,
    })
  }
}

/**
 * Refuses to scrub a disk whose scrubs are paused, because the scrub would wait for as long as the
 * pause lasts.
 */
function refusePaused(state: ClusterState, disks: Iterable<number>): void {
  const paused = [...disks].find(disk => isScrubPaused(state, disk))
  if (paused === undefined) return
  throw new ShoalError('busy', `the scrubs of disk ${paused} are paused`, {
    next: `resume them first: shoal task resume scrub-disk-${paused}`,
  })
}

/**
 * Returns the error for a check of a disk that has vanished. The cluster keeps only recent results,
 * and a disk that is reopened drops its pending checks.
 */
function withoutResult(disk: number, id: number): ShoalError {
  return new ShoalError(
    'not_found',
    `check ${id} of disk ${disk} is not running and has no result`,
    {
      why: 'it was cancelled, the disk failed or was reopened in the meantime, or the result has expired',
      next: `start a new check: shoal disk scrub ${disk} --wait`,
    },
  )
}
