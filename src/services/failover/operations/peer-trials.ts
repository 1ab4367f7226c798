// Adds peers to a floating service on trial, while they check whether they can serve it. The request itself
// waits for them. Its task takes them back if the request's peer crashes meanwhile.

import { ShoalError, toShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import type { Candidate, ClusterState } from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import {
  type Ending,
  endTask,
  newTaskId,
  startTask,
  taskRecords,
  toTaskError,
} from '../../../state/documents/tasks.ts'
import { serviceOf, serviceTitle } from '../../../state/exports/services.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import type { TaskKind } from '../../tasks/task-kind.ts'
import { updateCommand } from '../changes.ts'

/** The data of the task's record: the IDs of the service's volume, and of the peers on trial. */
interface Trial {
  volume: number
  peers: number[]
}

/** Returns the writes that end a trial with success. @throws ShoalError `conflict` if it has ended. */
export type Acceptance = (state: ClusterState) => Write[]

/** Owns the trials whose requests run in this process. */
export class PeerTrials {
  readonly #cluster: ClusterPort
  readonly #selfId: () => number | null
  readonly #running = new Map<string, Promise<unknown>>()

  constructor(cluster: ClusterPort, selfId: () => number | null) {
    this.#cluster = cluster
    this.#selfId = selfId
  }

  /** The kind of task. Its only step follows the request, and fails without one. */
  readonly kind: TaskKind<Trial> = {
    name: 'add_peers',
    steps: [
      {
        title: 'checking the new peers',
        run: async ({ id }) => {
          await this.#running.get(id)
          throw new ShoalError('conflict', 'its request was interrupted', {
            next: 'repeat the command',
          })
        },
        undo: ({ data }) => this.#cluster.change(state => withPeers(state, data, [])),
      },
    ],
    cancellation: () => 'the service keeps its peers and its settings',
  }

  /**
   * Adds candidates to the service of `volume`, and calls `work`, which must commit their acceptance. They
   * are taken back if it fails before that.
   */
  run(volume: number, added: Candidate[], work: (accept: Acceptance) => Promise<void>) {
    const trial = { volume, peers: added.map(one => one.peer) }
    let id = ''
    const begin = (state: ClusterState) => {
      const service = serviceOf(state, volume)
      if (!service) throw new ShoalError('not_found', 'the service has been deleted meanwhile')
      const title = `adding peers to ${serviceTitle(state, service)}`
      const task = {
        id,
        kind: this.kind,
        title,
        data: trial,
        peer: this.#selfId()!,
        destinations: [],
      }
      return [...withPeers(state, trial, added), startTask(state, task)]
    }
    const end = (state: ClusterState, ending: Ending) => {
      const record = taskRecords.get(state, id)
      return record && !record.ending ? endTask(state, record, ending) : undefined
    }
    const accept: Acceptance = state => {
      const writes = end(state, { state: 'done' })
      if (writes) return writes
      throw new ShoalError('conflict', 'the change was cancelled', { next: 'repeat the command' })
    }
    const reject = (thrown: unknown) => (state: ClusterState) => {
      const writes = end(state, { state: 'failed', error: toTaskError(toShoalError(thrown)) })
      return writes ? [...withPeers(state, trial, []), ...writes] : []
    }
    const attempt = async () => {
      const ended = Promise.withResolvers<void>()
      id = newTaskId(`add-peers-${volumeWithId(await this.#cluster.state(), volume)?.name}`)
      this.#running.set(id, ended.promise)
      try {
        await this.#cluster.change(begin)
        await work(accept)
      } catch (thrown) {
        // If this fails too, the task takes the peers back.
        await this.#cluster.change(reject(thrown)).catch(() => undefined)
        throw thrown
      } finally {
        this.#running.delete(id)
        ended.resolve()
      }
    }
    return attempt()
  }
}

/** Returns the command that replaces the peers of a trial by `wanted`. */
function withPeers(state: ClusterState, { volume, peers }: Trial, wanted: Candidate[]): Command[] {
  const service = serviceOf(state, volume)
  if (!service) return []
  const { settings } = service
  const candidates = [...settings.candidates.filter(one => !peers.includes(one.peer)), ...wanted]
  // The operator may have removed all earlier peers meanwhile.
  return candidates.length === 0 ? [] : [updateCommand(state, service, { ...settings, candidates })]
}
