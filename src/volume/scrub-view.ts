// What people see of a scrub: a plain function of the cluster state.
import {
  isComplete,
  isScrubRequestFor,
  resultsOf,
  type ScrubResult,
} from '../cluster/health/scrub-events.ts'
import type { RunningScrub } from '../cluster/tasks/scrub-tasks.ts'
import { downDisks } from '../data/presence.ts'
import { type ClusterState, peerName, pgsOf, type VolumeRecord } from '../data/state.ts'

export interface DiskScrubView {
  disk: number
  peer: string
  /** Null until it is done. */
  result: ScrubResult | null
  /** Bytes of this volume and seconds left; null before its turn, and while nothing was told. */
  running: { done: number; total: number; eta_s: number | null } | null
  /** It, or its peer, is down: it answers when it is back. */
  is_away: boolean
}

export interface ScrubView {
  id: number
  asked_at: string
  is_done: boolean
  disks: DiskScrubView[]
}

interface WhichScrub {
  /** Null: the newest one. */
  id: number | null
  running: readonly RunningScrub[]
}

export function scrubOf(
  state: ClusterState,
  volume: VolumeRecord,
  { id, running }: WhichScrub,
): ScrubView | null {
  const asked = state.events.findLast(
    event => isScrubRequestFor(event, volume) && (id === null || event.id === id),
  )
  if (!asked) return null
  const members = new Set(pgsOf(state, volume.policy).flatMap(pg => pg.in_sync))
  const results = resultsOf(state, asked.id)
  const all = [...new Set([...members, ...results.keys()])].sort((a, b) => a - b)
  const away = downDisks(state)
  const disks = all.map(disk => ({
    disk,
    peer: peerName(state, state.disks.find(one => one.id === disk)?.peer ?? null),
    result: results.get(disk) ?? null,
    running: away.has(disk) ? null : progressOf(running, disk, asked.id),
    is_away: away.has(disk),
  }))
  const asked_at = new Date(asked.time_ms).toISOString()
  const is_done = isComplete(state, volume, asked.id)
  return { id: asked.id, asked_at, is_done, disks }
}

function progressOf(running: readonly RunningScrub[], disk: number, order: number) {
  const found = running.find(one => one.disk === disk && one.order === order)
  return found ? { done: found.done, total: found.total, eta_s: found.eta_s } : null
}
