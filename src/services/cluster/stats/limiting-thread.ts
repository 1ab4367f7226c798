// Names the thread of a data process that limits a volume, for `shoal volume show`. It is a pure function of
// what the peers have measured.
import type { Static } from 'typebox'
import type { LimitingThreadSchema } from './schemas.ts'
import type { PeerReport } from './stats-view.ts'

/** A thread without reserve on which a volume's requests depend. */
export type LimitingThread = Static<typeof LimitingThreadSchema>

/** With fewer requests in flight, a thread that seems busy may only be polling. */
export const deepQueueMin = 8

/**
 * Returns the busiest of the saturated threads that work for the volume `name`, or null. Those are its I/O
 * threads, their link threads, and the stores of `disks`.
 */
export function limitingThread(
  name: string,
  disks: readonly number[],
  reports: readonly PeerReport[],
): LimitingThread | null {
  const candidates = reports.flatMap(({ peer, activity }) => {
    const volume = activity?.volumes.find(one => one.name === name)
    // Lanes may be on any I/O thread.
    const io = volume ? [`(io-)?${volume.lanes ? '\\d+' : volume.io_thread}`] : []
    const owners = [...io, ...disks.map(disk => `(store-)?d${disk}`)]
    const isInvolved = new RegExp(`^(link-)?(${owners.join('|')})(-\\d+)?$`)
    const saturated = activity?.saturated_threads ?? []
    return saturated.filter(one => isInvolved.test(one.thread)).map(one => ({ peer, ...one }))
  })
  const busy = (one: LimitingThread) => one.running + one.waiting
  return candidates.toSorted((a, b) => busy(b) - busy(a))[0] ?? null
}
