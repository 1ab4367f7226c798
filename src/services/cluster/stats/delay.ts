// Determines what the requests of a volume wait for, from the time that its head has spent in each
// stage. It is a pure function, behind `shoal top`, `shoal volume show` and the console.

import type { Static } from 'typebox'
import type { StageCounters } from '../../../data/protocol.ts'
import type { DelaySchema } from './schemas.ts'

/**
 * The possible main causes of a volume's latency. `disk` is one disk or the path to it; `disks` is
 * no single one.
 */
export const delayCauses = ['limit', 'queue', 'disk', 'disks'] as const

/** The mean latency of a volume's requests by stage, in microseconds. */
export type Delay = Static<typeof DelaySchema>

/**
 * The share of the requests in which one disk must be the slowest, so that it is named as their
 * delay. With two replicas of equal speed, each is the slower one half of the time.
 */
export const singleDiskShareMin = 0.75

/**
 * Returns what causes most of a volume's latency. Returns null if no request has completed.
 * `peerOf` names the peer of a disk.
 */
export function delayOf(stages: StageCounters, peerOf: (disk: number) => string): Delay | null {
  if (stages.ops === 0) return null
  const { ops, throttled_us, queued_us, members_us, awaited_us } = stages
  const [id] =
    Object.entries(awaited_us).find(([, us]) => us! > singleDiskShareMin * members_us) ?? []
  const disk = id === undefined ? null : { id: Number(id), peer: peerOf(Number(id)) }
  const mean = (us: number) => Math.round(us / ops)
  const means = {
    limit_us: mean(throttled_us),
    queue_us: mean(queued_us),
    disks_us: mean(members_us),
  }
  if (throttled_us > Math.max(queued_us, members_us)) return { cause: 'limit', ...means, disk }
  if (queued_us > members_us) return { cause: 'queue', ...means, disk }
  return { cause: disk ? 'disk' : 'disks', ...means, disk }
}
