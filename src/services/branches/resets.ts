// Implements `shoal volume reset`. All clones of a request are reset in one transaction.

import type { Static } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { requireLevel } from '../../data/level.ts'
import { snapshotsOf } from '../../data/state.ts'
import { readableWith } from '../../state/documents/projects.ts'
import { findVolume, fullName } from '../../state/lookups.ts'
import { refuseRepeated } from '../volume/snapshots/guards.ts'
import { checkResets, chooseParents } from './reset-plan.ts'
import { beginResets } from './reset-task.ts'
import type { ResetSchema } from './schemas.ts'

/** Parameters of `shoal volume reset`. */
export interface ResetRequest {
  volumes: string[]
  /** The name after the @ of the snapshot of each source. By default, each clone gets the newest. */
  snapshot?: string | undefined
  /** Selects the newest snapshot that was taken until this time. */
  at_ms?: number | undefined
  /** Accept the loss of the clones' snapshots that were taken by hand. */
  delete_snapshots: boolean
  dry_run: boolean
}

/** What a reset has done or begun, or would do. */
export type ResetView = Static<typeof ResetSchema>

/** The service that resets clones. */
export class Resets {
  readonly #cluster: ClusterPort
  readonly #selfId: () => number | null

  constructor(cluster: ClusterPort, selfId: () => number | null) {
    this.#cluster = cluster
    this.#selfId = selfId
  }

  /**
   * Gives clones the content of a snapshot of their source, all or none. If a running service uses one of
   * them, a task does that, and the reply has its ID.
   * @throws ShoalError: the errors of `chooseParents` and `checkResets`.
   */
  async run(request: ResetRequest, { prefix }: Caller): Promise<ResetView> {
    const { volumes, snapshot: name, at_ms: atMs, delete_snapshots: deletesSnapshots } = request
    refuseRepeated(volumes)
    if (name !== undefined && atMs !== undefined)
      throw new ShoalError('usage', 'choose the snapshot by its name or by a time, not by both')
    return this.#cluster.change(async state => {
      requireLevel(state, 6, 'resetting a clone')
      const clones = volumes.map(one => findVolume(state, one))
      const mayRead = readableWith(state, prefix)
      const resets = chooseParents(state, clones, { name, atMs, mayRead })
      const nowMs = await this.#cluster.nowMs()
      const services = checkResets(state, resets, { nowMs, deletesSnapshots })
      const view: ResetView = {
        volumes: resets.map(({ clone, parent }) => ({
          name: clone.name,
          snapshot: mayRead(parent) ? fullName(parent) : null,
          deleted_snapshots: snapshotsOf(clone).map(one => one.name),
        })),
        services: services.map(one => one.settings.protocol.name),
      }
      if (request.dry_run) return { writes: [], reply: () => view }
      const requester = { peer: this.#selfId()!, prefix, deletesSnapshots }
      const { writes, task } = beginResets(state, resets, services, requester)
      return { writes, reply: () => ({ ...view, ...(task && { task }) }) }
    })
  }
}
