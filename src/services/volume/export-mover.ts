// Moves another peer's exports on Unix sockets to this peer. `export-moves.ts` plans the move.

import { ShoalError } from '../../common/errors.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import { withPart } from '../../data/read-tracking.ts'
import type { ClusterState } from '../../data/state.ts'
import { isAttachedElsewhere, refuseIfPeerRemoved } from '../../state/exports/held-elsewhere.ts'
import { type MovePlan, type MoveRequest, planMove } from './export-moves.ts'
import type { ExportSockets, ExportsInit } from './export-sockets.ts'
import { type ExportView, exportView } from './volume-view.ts'

/** Takes over the exports of other peers. */
export class ExportMover {
  readonly #cluster: ClusterPort
  readonly #sockets: ExportSockets
  readonly #init: ExportsInit

  constructor(cluster: ClusterPort, sockets: ExportSockets, init: ExportsInit) {
    this.#cluster = cluster
    this.#sockets = sockets
    this.#init = init
  }

  /**
   * Moves another peer's exports on Unix sockets to this peer, all or none, and returns once they are served.
   * A dry run returns them as they are now.
   * @throws ShoalError `busy` while that peer has a lease, unless `takeover` fences it; and as
   *   `planMove` and `Exports.create`.
   */
  async move(
    request: MoveRequest,
  ): Promise<{ exports: ExportView[]; skipped: MovePlan['skipped'] }> {
    const planned = this.#planMove(await this.#cluster.state(), request)
    const { volumes, skipped } = request.dry_run ? planned : await this.#commit(request, planned)
    const ids = new Set(volumes.map(one => one.id))
    if (!request.dry_run) {
      await this.#sockets.untilServed(volumes)
      await this.#sockets.untilListening(ids)
      await this.#sockets.shareAll()
    }
    const state = await this.#cluster.state()
    return {
      exports: state.exports.filter(one => ids.has(one.volume)).map(one => exportView(state, one)),
      skipped,
    }
  }

  /** Commits a move, and returns its plan, which may differ from the `expected` one. */
  async #commit(request: MoveRequest, expected: MovePlan): Promise<MovePlan> {
    await this.#sockets.chooseUsers(expected.volumes)
    const decide = (state: ClusterState) => {
      const plan = this.#planMove(state, request)
      return { writes: plan.commands, reply: () => plan }
    }
    return this.#cluster.change(decide).catch(thrown => {
      if (!isAttachedElsewhere(thrown)) throw thrown
      const message = `${request.from} still holds its volumes, or another peer has just taken one`
      throw new ShoalError('busy', message, {
        why: 'no volume was moved',
        next: `if ${request.from} has just failed, retry in a few seconds; to disconnect its clients, add --takeover`,
      })
    })
  }

  /**
   * Runs `work`, which changes the peer `from`, and takes the exports of its `volumes` over in the
   * same commit. Throws like `move`.
   */
  async moveWith<T>(
    from: string,
    volumes: string[] | undefined,
    work: () => Promise<T>,
  ): Promise<T> {
    if (volumes === undefined) return work()
    const request = { from, volumes, takeover: true }
    const plan = (state: ClusterState) => this.#planMove(state, request)
    const writes = (state: ClusterState): Command => ({
      type: 'batch',
      commands: plan(state).commands,
    })
    await this.#sockets.chooseUsers(plan(await this.#cluster.state()).volumes)
    const result = await this.#cluster.provided(plan, work, { writes })
    // This waits until the exports are served, and moves them if `work` had nothing to commit.
    await this.move(request)
    return result
  }

  #planMove(state: ClusterState, request: MoveRequest): MovePlan {
    const id = this.#init.selfId()!
    refuseIfPeerRemoved(state, id)
    const own = withPart(
      state,
      'exports',
      state.exports.filter(one => one.peer === id),
    )
    return planMove(state, request, {
      id,
      socketFor: (volume, kind) => this.#sockets.pathFor(own, volume, kind),
      commonSocket: this.#init.socketPath,
    })
  }
}
