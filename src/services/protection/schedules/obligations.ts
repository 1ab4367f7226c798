// Stores what each volume is owed, and lets an admin give that up (docs/internals/backups.md).
// `obligationsAt` decides. The leader's loop only records its result, so the status never waits for it.

import type { Static } from 'typebox'
import { formatInterval } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Loops } from '../../../common/loop.ts'
import { watchChanges } from '../../../data/change-watch.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command, DocumentWrite } from '../../../data/command.ts'
import { writeCommands, writesPerCommandMax } from '../../../data/documents.ts'
import { type ClusterState, isActive } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { findVolume, volumeWithId } from '../../../state/lookups.ts'
import {
  copiesOf,
  type Obligation,
  obligations,
  obligationsAt,
  released,
  type Term,
  volumeNameOf,
} from '../../../state/schedules/obligations.ts'
import type { ReleaseSchema } from './schemas.ts'

/**
 * The shortest and the longest time between two passes. Passes recur without a change of the state,
 * because a delay can end by itself.
 */
const passGapMs = { min: 1_000, max: 60_000 }

/**
 * An expected protection (a term) of a volume, such as hourly snapshots, that the operator has
 * given up.
 */
export type ReleaseView = Static<typeof ReleaseSchema>

/**
 * Selects the expected protections (terms) to give up. Without names, it selects all volumes except
 * the deleted ones.
 */
export interface Release {
  volumes: readonly string[]
  isSelected?: (term: Term) => boolean
  dry_run?: boolean
}

/** Records in the cluster state which snapshots, backups and mirrors each volume is owed. */
export class Obligations {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  start(loops: Loops): void {
    loops.follow(this.#cluster, {
      task: 'record what the volumes are owed',
      on: 'leader',
      pass: async state => ((await this.record(state)) ? 0 : passGapMs.max),
      retryMs: 10_000,
      gapMs: passGapMs.min,
    })
  }

  /**
   * Returns the result of a request that adds a schedule, once its obligations are stored. Otherwise
   * a removal before the loop's next pass would go unnoticed. The loop stores what fails here or exceeds
   * one command.
   */
  async recordAfter<T>(request: Promise<T>): Promise<T> {
    const result = await request
    // An equal request may have added the schedule, so this must not count as a change by this one.
    await watchChanges(async () => this.record(await this.#cluster.state())).catch(() => false)
    return result
  }

  /** Stores some of the obligations that have changed, and returns whether there were any. */
  async record(state: ClusterState): Promise<boolean> {
    const changesIn = async (now: ClusterState) =>
      changesOf(now, obligationsAt(now, await this.#timeOf(now))).slice(0, writesPerCommandMax)
    if ((await changesIn(state)).length === 0) return false
    await this.#cluster.change(async now => writeCommands(await changesIn(now)))
    return true
  }

  /**
   * Stops expecting the snapshots, backups and mirrors that no schedule provides any more, and
   * returns those terms. Idempotent.
   * @throws ShoalError `not_found` for a name that belongs neither to a volume nor to an obligation.
   */
  async release({ volumes, isSelected = () => true, dry_run }: Release): Promise<ReleaseView[]> {
    const state = await this.#cluster.state()
    const owed = obligationsAt(state, await this.#timeOf(state))
    const ids = volumes.length > 0 ? volumes.flatMap(name => idsOf(state, owed, name)) : null
    const open = [...owed].filter(([, one]) => one.terms.some(term => term.state !== 'current'))
    const wanted =
      ids ??
      open.map(([id]) => id).filter(id => state.volumes.some(one => one.id === id && isActive(one)))
    const views: ReleaseView[] = []
    for (let at = 0; at < wanted.length; at += writesPerCommandMax) {
      const some = await this.#cluster.change(async now => {
        const chunk = wanted.slice(at, at + writesPerCommandMax)
        const plan = planRelease(now, await this.#timeOf(now), chunk, isSelected)
        return { writes: dry_run ? [] : plan.commands, reply: () => plan.views }
      })
      views.push(...some)
    }
    return views
  }

  /**
   * Stops expecting the snapshots or backups of a volume's own schedule, which has been removed.
   * `intervalsMs` are the intervals of removed snapshot schedules.
   */
  async releaseOwn(volume: string, target: string | null, intervalsMs?: number[]): Promise<void> {
    const isSelected = (term: Term) =>
      term.schedule === null &&
      term.target === target &&
      (intervalsMs?.includes(term.every_ms) ?? true)
    // A volume in the recycle bin may be named in several ways, and its terms rest anyway.
    if (volumeNamed(await this.#cluster.state(), volume))
      await this.release({ volumes: [volume], isSelected })
  }

  /** Stops expecting that these volumes are mirrored, after their mirror has been deleted. */
  async releaseMirror({ name, volumes }: { name: string; volumes: string[] }): Promise<void> {
    const isSelected = (term: Term) => term.side === 'sender' && term.schedule === name
    const state = await this.#cluster.state()
    // The incomplete copies of a secondary are deleted with it.
    const left = volumes.filter(one => volumeNamed(state, one))
    if (left.length > 0) await this.release({ volumes: left, isSelected })
  }

  /**
   * Stops expecting the shorter intervals that a schedule or a mirror had before a change. Whatever else its
   * volumes are owed stays.
   */
  async releaseIntervals(
    giver: Pick<Term, 'schedule' | 'target'>,
    volumes: string[],
  ): Promise<void> {
    const isSelected = ({ state, schedule, target }: Term) =>
      state === 'lost' && schedule === giver.schedule && target === giver.target
    if (volumes.length > 0) await this.release({ volumes, isSelected })
  }

  /**
   * Returns the cluster time by which to judge the deadlines in `state`. If the time was corrected
   * since `state`, that is the state's own time, because the present one would not fit its
   * deadlines.
   */
  async #timeOf(state: ClusterState): Promise<number> {
    const { time_ms, steps } = await this.#cluster.time()
    return steps === state.clock.steps ? Math.max(time_ms, state.time_ms) : state.time_ms
  }
}

/**
 * Returns the writes that store the obligations `next`. A volume that inherits an obligation comes
 * first, because its predecessor records the inheritance as done.
 */
function changesOf(state: ClusterState, next: Map<number, Obligation>): DocumentWrite[] {
  const stored = obligations.all(state)
  const ids = new Set([...next.keys(), ...[...stored.keys()].map(Number)])
  const rankOf = (id: number) => (next.has(id) ? Number('heirs' in next.get(id)!) : 1)
  return [...ids]
    .filter(id => JSON.stringify(stored.get(String(id))) !== JSON.stringify(next.get(id)))
    .sort((one, other) => rankOf(one) - rankOf(other))
    .map(id => obligations.write(state, String(id), next.get(id)))
}

/**
 * Returns the IDs of the volumes that a name refers to. A deleted volume is found as `NAME~ID`, and
 * by its last name unless another volume has that now.
 */
function idsOf(state: ClusterState, owed: Map<number, Obligation>, name: string): number[] {
  if (volumeNamed(state, name)) return [findVolume(state, name).id]
  const deleted = [...owed].filter(([id, one]) =>
    [one.names.at(-1), volumeNameOf(state, id, one)].includes(name),
  )
  if (deleted.length > 0) return deleted.map(([id]) => id)
  throw new ShoalError('not_found', `${name} is no volume, and is owed nothing`, {
    next: 'shoal schedule list --problems',
  })
}

function planRelease(
  state: ClusterState,
  nowMs: number,
  ids: readonly number[],
  isSelected: (term: Term) => boolean,
): { commands: Command[]; views: ReleaseView[] } {
  const owed = obligationsAt(state, nowMs)
  const views: ReleaseView[] = []
  const writes = ids.map(id => {
    const old = owed.get(id)
    // The terms of a volume in the recycle bin are still the current ones.
    const isGone = volumeWithId(state, id)?.recycled
    const terms = (old?.terms ?? []).flatMap(term => {
      const isOpen = (term.state !== 'current' || isGone) && !term.is_released
      if (!isOpen || !isSelected(term)) return term
      const left = released(term, nowMs)
      views.push({
        volume: volumeNameOf(state, id, old!),
        copies: `${copiesOf(term)} every ${formatInterval(term.every_ms)}`,
        until: left && new Date(left.until_ms!).toISOString(),
      })
      return left ?? []
    })
    return obligations.write(state, String(id), terms.length > 0 ? { ...old!, terms } : undefined)
  })
  // An heir that was released before it was stored would inherit the terms again.
  const predecessors = [...owed]
    .filter(([id, one]) => !ids.includes(id) && one.heirs?.some(heir => ids.includes(heir)))
    .map(([id, one]) => obligations.write(state, String(id), one))
  return { commands: [...writeCommands([...writes, ...predecessors]), ...eventsOf(views)], views }
}

function eventsOf([first, ...others]: readonly ReleaseView[]): Command[] {
  if (!first) return []
  const more = others.length > 0 ? `; and ${others.length} more` : ''
  const message = `${first.volume} is no longer owed its earlier ${first.copies}${more}`
  const code = 'protection_released'
  return [{ type: 'record_event', severity: 'info', code, subject: 'cluster', message }]
}
